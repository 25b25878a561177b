check_interval: 1s
record_in_notes: true
select:
  tags: [autoscale]
  trust_tags: any
  vms: [101, 200-299, pool:production, "name:web-*"]
  exclude: [900, tag:legacy]
profiles:
  default:
    mode: auto
    policy: adaptive
    cpu:
      headroom: 25%
      high: 80%
      low: 20%
      patience: 1h
      predict: false
      shrink: auto
      method: auto
    memory:
      headroom: 15%
      high: 85%
      low: 25%
      patience: 30m
      predict: false
      shrink: auto
      method: auto
      unplug: false
      grow_for_cache: false
    shrink: auto
    watch_first: 1h
    hand_hold: 1h
    prepare: false
    guest_agent: auto
    cooldown:
      up: 1s
      down: 5m
    changes:
      per_hour: unlimited
      per_day: unlimited
    budget:
      cpu:
        per_day: unlimited
        per_month: unlimited
      memory:
        per_day: unlimited
        per_month: unlimited
    allow:
      cpu:
        min: none
        max: none
      memory:
        min: none
        max: none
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
          min: 2
          max: 8
        memory:
          min: 4GiB
          max: 16GiB
      backup:
        from: "23:00"
        to: "02:30"
        mode: observe
        policy: adaptive
  database:
    cpu:
      min: 2
      max: 16
    memory:
      min: 4GiB
      max: 64GiB
    cooldown: {down: 1h}
    priority: 200
  steps:
    policy: threshold
  own-rule:
    policy:
      command: [/usr/local/bin/vm-policy, --calm]
vms:
  101:
    profile: database
    cpu: {max: 16}
host:
  max_cpu: 90%
  max_memory: 90%
  cpu_overcommit: unlimited
  reserve_memory: 2GiB
  memory_overcommit: auto
  failover_fit: ha
history:
  max_size: 512MiB
  all_guests: true
ledger:
  currency: EUR
  prices:
    default:
      2026-01-01:
        core_hour: 0.012
        gib_hour: 0.004
hooks:
  ci:
    secret_file: /etc/pve/priv/vm-autoscale-ci
    vm: 101
    cpu: 6
    memory: 12GiB
    for: 30m
metrics:
  textfile: false
  pve_servers: false
notify: {}
