# Every key of /etc/vm-autoscale/config.yaml. All keys are optional. The value shown is the default, except where a
# comment names another default.
#
# All keys also apply to containers, unless a comment says otherwise.
#
# Units: sizes 512MiB 4GiB 1TiB (4G, 4GB and 4096 mean 4GiB); durations 500ms 5s 5m 1h30m; percentages 80%; cores 4 or 0.5.
# Check a file with:  vm-autoscale check-config FILE
# Show the settings of a VM and the origin of each: vm-autoscale check-config --vm 101

# The time between two decisions, 1s to 1h. CPU usage is always measured every second, so that no burst is missed. A
# long interval can miss peaks of memory. A fast rise in a VM that can get more memory, memory pressure and the end of a
# change cause an earlier decision.
check_interval: 1s

# Whether the agent keeps a hidden line with the configured size in the notes of each guest that it has changed. Without
# the line, a clone, a template, or a backup that is restored with another VMID can keep the agent's sizes as its own.
# With false, the agent removes its line at the next change or release of the guest.
record_in_notes: true

# The managed VMs. The agent never changes other VMs.
select:
  # A VM with one of these tags is managed with the profile "default". With the tag autoscale-NAME, it has the profile
  # NAME.
  tags: [autoscale]
  # The trusted tags. Everyone with the right to edit the options of a VM can set its tags.
  # any         every tag
  # registered  only registered-tags of the datacenter, which only admins of the datacenter can set
  trust_tags: any
  # VMs that are managed without such a tag: VMIDs, ranges, resource pools with the pools below them, names (* matches
  # any characters, ? matches one), and other tags. Everyone with the right to edit the options of a VM can also rename it.
  # Without a maximum or a preparation, a VM grows above its configured size only if it has its own VMID here, or a tag
  # from above. Default: none.
  vms: [101, 200-299, pool:production, "name:web-*"]
  # Guests that neither the agent nor a command changes, in the same notation. The tag no-autoscale excludes a guest too.
  # Default: none.
  exclude: [900, tag:legacy]

# How VMs are scaled. A key that a profile does not set has the value of the profile "default".
profiles:
  default:
    # auto       change the VM
    # recommend  only show the changes
    # observe    only show need and allocation
    mode: auto

    # adaptive   grow to the need at once; shrink to the recent peak. After too early a shrink, keep peaks longer
    # threshold  grow in steps above "high", shrink in steps below "low"
    policy: adaptive

    cpu:
      # The CPU that stays free above the need after each change, in percent of the need.
      headroom: 25%
      # threshold: the VM grows when usage is above this percentage of the allocation.
      high: 80%
      # threshold: the VM shrinks when usage is below this percentage of the allocation.
      low: 20%
      # adaptive: how long the VM keeps one core more than its recent peak needs; two cores stay half as long. A longer
      # time gives fewer changes.
      patience: 1h
      # adaptive: whether the VM grows two minutes before a peak that occurred at the same time on three days.
      predict: false
      # When CPU goes below the configured size: always, or when_needed (only if host.cpu_overcommit
      # refuses a scale-up of another VM). auto follows "shrink" of the profile.
      shrink: auto
      # auto      vCPUs if they can be hot-plugged; else an existing "cpulimit", between its value and the VM's cores. The
      #           agent does not add a limit to a VM without one
      # vcpus     vCPUs only; the option "cores" of a container
      # cpulimit  the CPU limit only; works with every guest
      # off       the agent does not change CPU
      method: auto

    memory:
      # The memory that stays free above the need after each change, in percent of the need. It is at least 512 MiB, or
      # a 64th of the need if that is more: a guest uses it before the agent can react. A guest below 2 GiB keeps a
      # quarter of its size.
      headroom: 15%
      # threshold: the VM grows when usage is above this percentage of the allocation. Page cache does not count as usage.
      high: 85%
      # threshold: the VM shrinks when usage is below this percentage of the allocation.
      low: 25%
      # adaptive: how long the VM keeps one GiB more than its recent peak needs; two GiB stay half as long. A longer
      # time gives fewer changes.
      patience: 30m
      # adaptive: whether the VM grows two minutes before a peak that occurred at the same time on three days.
      predict: false
      # When memory goes below the configured size: always or when_needed. auto follows "shrink" of the
      # profile.
      shrink: auto
      # auto        the balloon, and above it virtio-mem or DIMMs if the VM has them; the option "memory" of a container. A new
      #             preparation adds virtio-mem to a VM that is known to take it
      # virtio-mem  the balloon, and above "memory" a virtio-mem device in "args"
      # balloon     the balloon only; to grow, the VM needs a higher "memory" as a ceiling, which you set
      # dimm        DIMMs only; guests rarely give them back
      # off         the agent does not change memory
      method: auto
      # Whether DIMMs are also unplugged. A guest can refuse that, and needs 3 s or more for each DIMM; the
      # VM is locked in that time.
      unplug: false
      # Whether the guest grows above its configured size, up to "max", when it has been reading from its disks for a
      # minute with a full page cache. For a database or a file server. It gets only free memory of the node.
      grow_for_cache: false

    # always       the guest goes below its configured size whenever it needs less
    # when_needed  only while the node is low on memory; the guest then gets its size back
    # auto         always for a guest with prices, a budget, another policy than adaptive, or both a "min" below its
    #              configured size and a "max" for this resource; else when_needed
    shrink: auto

    # The time before the first shrink of a newly managed VM, 0s to 31 days. The VM can grow at once. A restart of the
    # agent does not restart this time. After each start of the VM it applies again, for at most five minutes. It
    # does not hold for a VM with a "min" or "max" for memory while another guest has grown or waits for memory.
    watch_first: 1h

    # The time for which the agent keeps a value that an admin set by hand, 0s to 31 days: after an increase the VM does
    # not shrink, after a decrease it does not grow. A VM that is under memory pressure, or that its CPU limit
    # throttles, grows nevertheless.
    hand_hold: 1h

    # Whether the agent sets the options that a VM needs to reach its limits, as "vm-autoscale manage --prepare" does. They take
    # effect with the next power cycle ("qm reboot"). The agent restores what a tool takes back, and acts only with "mode: auto".
    # "cores" and "memory" of a VM stay as they are. In a container, "cores" then follows cpu.max.
    prepare: false

    # The use of the QEMU guest agent in a Linux VM with "agent: 1". It starts no program in the guest.
    # auto    bring plugged vCPUs and the memory of virtio-mem online in a managed VM
    # off     none
    # read    read /proc/meminfo of a VM without balloon statistics every 70 seconds, for the report and the history. A VM
    #         that is not managed has the value of its own section or of the profile default
    # online  both, and also bring DIMMs online
    guest_agent: auto

    # The minimum time between two changes of a resource of a VM, 0s to 24h.
    cooldown:
      # Before the VM grows again, unless it is under memory pressure, throttled by its CPU limit or below its minimum.
      up: 1s
      # Before the VM shrinks, after a change in either direction. On a full node, a shrink can follow a shrink after 10s.
      down: 5m

    # The maximum number of changes of a resource of a VM: 2 to 96, or unlimited. The last change is reserved for
    # a scale-up, and gives the VM at least its configured size. The limit does not apply to a scale-up of a guest that is
    # under memory pressure, throttled by its CPU limit, or below its minimum or its configured size.
    changes:
      # In any hour.
      per_hour: unlimited
      # In any 24 hours.
      per_day: unlimited

    # The use after which a VM stops growing until the next day or month: whole hours, or unlimited. A VM always grows to
    # its minimum, and its memory also grows when the guest is under memory pressure. See docs/ledger.md.
    budget:
      # In core-hours: 2 cores for a day are 48 core-hours.
      cpu:
        # From midnight to midnight.
        per_day: unlimited
        # From the first day of the month.
        per_month: unlimited
      # In GiB-hours: 2 GiB for a day are 48 GiB-hours.
      memory:
        # From midnight to midnight.
        per_day: unlimited
        # From the first day of the month.
        per_month: unlimited

    # The ranges in which users can set the limits of their own VMs, with VM.Config.CPU and VM.Config.Memory on the VM. See
    # docs/users.md.
    allow:
      cpu:
        # For the minimum number of cores: a range such as 1..4, or none.
        min: none
        # For the maximum.
        max: none
      memory:
        # For the minimum: a range such as 2GiB..8GiB, or none.
        min: none
        # For the maximum.
        max: none

    # threshold: settings against frequent changes, with the names of the autoscaler of Kubernetes.
    threshold:
      # The VM changes only when usage passes "high" or "low" by this percentage of their value.
      tolerance: 0%
      # The VM grows to the smallest and shrinks to the largest size that the policy wanted in this time; 0s to 1h.
      stabilization:
        # Before growing.
        up: 0s
        # Before shrinking.
        down: 5m
      # The maximum change within a period, in percent of the size at its start: 1% to 100%, or unlimited. One step is
      # always allowed. The limit does not apply to a guest that is under memory pressure.
      rate:
        # For growing.
        up: unlimited
        # For shrinking.
        down: unlimited
        # The period, 1s to 30m.
        period: 1m

    # When the node is full, VMs with a higher number grow first, 0 to 1000.
    priority: 100

    # Windows: times of the week with other settings, by the clock of the node. A window overrides the settings of its
    # own section only: the section of a VM overrides the windows of its profile. Two windows of a section that overlap
    # must not set the same key. Default: none.
    schedule:
      # Office hours. The VM grows to a higher minimum as soon as the window opens.
      office:
        # The days on which the window opens: mon to sun, weekdays or weekend. Default: every day.
        days: [weekdays]
        # The time at which the window opens.
        from: "08:00"
        # The time at which the window closes, on the next day if it is earlier than "from". "24:00" is the end of the day.
        to: "18:00"
        cpu:
          # The minimum number of cores in this window.
          min: 2
          # The maximum number of cores in this window.
          max: 8
        memory:
          # The minimum memory in this window.
          min: 4GiB
          # The maximum memory in this window.
          max: 16GiB
      # No changes while backups run.
      backup:
        from: "23:00"
        to: "02:30"
        # The mode in this window.
        mode: observe
        # The policy in this window.
        policy: adaptive

  # Your own profile, for VMs with the tag autoscale-database.
  database:
    cpu:
      # The minimum number of cores, 0.1 to 4096. Default: 1.
      min: 2
      # The maximum number of cores, 0.1 to 4096. Default: the VM's sockets x cores. A VM with more cores shrinks to the
      # maximum only as its need allows. Each minimum and maximum can also be a percentage of the configured size: 200%.
      # A guest gets no more vCPUs if the memory that came with its load would then no longer fit.
      max: 16
    memory:
      # The minimum memory. Default: a quarter of the VM's "memory", at least 1 GiB and at least the VM's "balloon".
      # For a container: a quarter, at least 256 MiB.
      # A guest with less than 1GiB keeps all of its memory.
      # With a minimum or a maximum for memory, a VM shares its idle memory with guests that grow.
      min: 4GiB
      # The maximum memory. Default: the VM's "memory", plus all that its virtio-mem device holds. For more, such as 150%,
      # a VM needs `vm-autoscale prepare`.
      max: 64GiB
    cooldown: {down: 1h}
    priority: 200

  # Changes by steps for VMs with the tag autoscale-steps. They use "high", "low" and "threshold" of the profile default.
  steps:
    policy: threshold

  # Your own program decides the size of VMs with the tag autoscale-own-rule.
  own-rule:
    policy:
      # The path of the program and its arguments. docs/policies.md describes the questions and answers.
      command: [/usr/local/bin/vm-policy, --calm]

# Single VMs: the same keys as in a profile, and the profile of the VM. A section here does not make the VM managed; a
# tag or the list select.vms does.
vms:
  101:
    # The profile of the VM. It takes precedence over the tags.
    profile: database
    cpu: {max: 16}

# The limits of the node. A VM grows only while the node stays within these limits. Up to its configured
# memory, only reserve_memory applies, and it always gets its configured cores. A VM can always shrink.
host:
  # The maximum CPU usage of all processes of the node. An efficiency core of a hybrid CPU counts for a fraction of a
  # performance core.
  max_cpu: 90%
  # The maximum memory usage of all processes of the node. With memory_overcommit: auto, it limits a guest that needs
  # more than its configured size only if you set it. The agent then also reclaims idle memory to stay below it.
  max_memory: 90%
  # The maximum ratio of the vCPUs of all running VMs to the CPUs of the node, such as 4 or 1.5, or unlimited. A VM with
  # a cpulimit counts with that limit, and containers do not count. max_cpu limits the usage instead.
  cpu_overcommit: unlimited
  # The memory that stays available on the node. The agent reclaims unused memory before the node reaches this reserve.
  # Unless you set it, a node below 32 GiB keeps only a sixteenth of its memory.
  reserve_memory: 2GiB
  # auto: a guest that needs more than its configured size gets free memory, and then the idle memory of managed Linux VMs
  # that have a minimum or a maximum for memory, and the same or a lower priority.
  # Or the maximum ratio of the allocated memory of all VMs to the memory within max_memory and reserve_memory, such as
  # 1 or 1.5, or unlimited. Allocated memory counts also if the VM does not use it yet. Above 1, the node can run out of memory when
  # all VMs use their allocation: then you need swap, or similar VMs that share memory (KSM).
  memory_overcommit: auto
  # The VMs that grow only to a size that at least one other online node could run within its limits: ha (VMs that high
  # availability restarts on another node), all, or off. A VM can always grow to its configured size.
  failover_fit: ha

# The recorded need and allocation of each VM: `vm-autoscale history --samples 101` and `vm-autoscale trends 101`.
history:
  # The maximum size of /var/lib/vm-autoscale/history.db, 32MiB to 64GiB; the oldest samples are deleted first. A VM
  # needs 0.7 MiB in its first year.
  max_size: 512MiB
  # Whether the agent also reads the guests that it does not manage, every ten seconds, for `vm-autoscale report` and
  # its metrics. It does not change them.
  all_guests: true

# The cost of VMs: `vm-autoscale ledger`. Default: no prices.
ledger:
  # The name of the currency: up to 8 letters.
  currency: EUR
  # The prices of each profile, from a date on. Profiles without prices have those of the profile "default".
  prices:
    default:
      2026-01-01:
        # One core for an hour, with up to 6 decimals.
        core_hour: 0.012
        # One GiB for an hour.
        gib_hour: 0.004

# Hints for programs that cannot log in, such as GitHub and Gitea: docs/hints.md. Each signed request to
# /api/v1/hooks/NAME gives the hint of this section. Default: no hooks.
hooks:
  ci:
    # The file with the secret that signs the requests. Only root should be able to read it.
    secret_file: /etc/pve/priv/vm-autoscale-ci
    # The number of the VM.
    vm: 101
    # The least number of cores while the hint is valid.
    cpu: 6
    # The least memory.
    memory: 12GiB
    # The duration of the hint, 1m to 24h.
    for: 30m

# Metrics that the agent writes or sends once a minute. `vm-autoscale metrics` prints them at any time.
metrics:
  # Whether to write /var/lib/prometheus/node-exporter/vm-autoscale.prom, which Debian's prometheus-node-exporter reads.
  textfile: false
  # Whether to send the metrics to the InfluxDB servers under Datacenter, Metric Server.
  pve_servers: false

# Without channels of your own, warnings go to the notification system of Proxmox VE; `channels: {}` turns that off.
# Notifications: see /usr/share/doc/vm-autoscale/examples/notify.yaml. Values of this section are never logged or shown.
notify: {}
