# Alerts for Prometheus, tested by `promtool test rules prometheus-alerts.test.yml`.
groups:
  - name: vm-autoscale
    rules:
      - alert: VmAutoscaleSilent
        # Prometheus marks the series as stale when the agent stops, so the last value of the day is used. After that day, `up`
        # has the job of prometheus-scrape.yml.
        expr: >-
          time() - last_over_time(vm_autoscale_last_tick_timestamp_seconds[1d])
          > 60 + 2 * last_over_time(vm_autoscale_check_interval_seconds[1d])
          or up{job="vm-autoscale"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The agent on {{ $labels.instance }} does not decide. See `systemctl status vm-autoscale`.
      - alert: VmAutoscaleProblem
        # The VM at its maximum, the full node and the lost quorum have alerts of their own.
        expr: vm_autoscale_problem{what!~"quorum|host-.*|vm-.*-(max|ceiling)"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The agent on {{ $labels.instance }} has the problem {{ $labels.what }}. See `vm-autoscale status`.
      - alert: VmAutoscaleSamplesLost
        expr: increase(vm_autoscale_history_samples_lost_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The history on {{ $labels.instance }} has gaps, because its disk is too slow or cannot be written.
      - alert: VmAutoscaleConfigRejected
        expr: vm_autoscale_config_last_reload_successful == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The configuration on {{ $labels.instance }} is faulty, and the previous one stays active. See `vm-autoscale check-config`.
      - alert: VmAutoscaleNoQuorum
        expr: vm_autoscale_quorate == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The cluster has no quorum at {{ $labels.instance }}, and no VM is changed.
      - alert: VmAutoscaleVmAtMaximum
        # The verdict `at_max` would also match a guest that only lacks headroom.
        expr: >-
          max by (instance, id) (vm_autoscale_problem{what=~"vm-.*-(max|ceiling)"})
          * on (instance, id) group_left (name) vm_autoscale_guest_info == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.id }} ({{ $labels.name }}) needs more than it may have. See `vm-autoscale explain`."
      - alert: VmAutoscaleNodeFull
        expr: >-
          count by (instance) ({__name__=~"vm_autoscale_(cpu|memory)_verdict", reason=~"host_full|waits_for_room"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is full: {{ $value }} resources of its VMs cannot grow."
      - alert: VmAutoscaleChangesFail
        expr: sum by (instance, resource) (increase(vm_autoscale_changes_total{outcome=~"refused|unknown"}[1h])) >= 3
        labels: {severity: warning}
        annotations:
          summary: Changes of {{ $labels.resource }} fail on {{ $labels.instance }}. See `vm-autoscale history`.
