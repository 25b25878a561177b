profiles:
  default:
    memory: {min: 512megs, max: 8gigs}
