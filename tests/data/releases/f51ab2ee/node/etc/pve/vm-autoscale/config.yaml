host: {reserve_memory: 3GiB}
