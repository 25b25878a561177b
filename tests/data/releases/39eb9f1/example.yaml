check_interval: 1s
select:
  tags: [autoscale]
  vms: [101]
  exclude: [900]
profiles:
  default:
    mode: auto
    policy: adaptive
    cpu:
      min: 1
      max: 8
      high: 80%
      low: 20%
      predict: true
      method: auto
    memory:
      min: 1GiB
      max: 16GiB
      high: 85%
      low: 25%
      predict: true
      method: auto
      unplug: false
    cooldown:
      up: 1s
      down: 30s
    changes:
      per_hour: unlimited
      per_day: unlimited
    threshold:
      tolerance: 0%
      stabilization:
        up: 0s
        down: 5m
      rate:
        up: unlimited
        down: unlimited
        period: 1m
    priority: 100
    schedule:
      office:
        days: [weekdays]
        from: "08:00"
        to: "18:00"
        cpu:
          min: 1
          max: 8
        memory:
          min: 1GiB
          max: 16GiB
      backup:
        from: "23:00"
        to: "02:30"
        mode: observe
        policy: adaptive
  database:
    memory: {min: 4GiB, max: 64GiB}
    cooldown: {down: 1h}
    priority: 200
vms:
  101:
    profile: database
    cpu: {max: 16}
host:
  max_cpu: 90%
  max_memory: 90%
  cpu_overcommit: unlimited
  reserve_memory: 2GiB
  fit_elsewhere: ha
notify: {}
