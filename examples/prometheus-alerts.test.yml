rule_files: [prometheus-alerts.yml]
evaluation_interval: 1m
tests:
  - name: an agent that was stopped two days ago is still reported once
    interval: 1m
    input_series:
      - series: vm_autoscale_last_tick_timestamp_seconds{instance="pve1", job="vm-autoscale"}
        values: "0 60 stale"
      - series: vm_autoscale_check_interval_seconds{instance="pve1", job="vm-autoscale"}
        values: "1 1 stale"
      - series: up{instance="pve1", job="vm-autoscale"}
        values: "1 1 0x3000"
    alert_rule_test:
      - alertname: VmAutoscaleSilent
        eval_time: 20h
        exp_alerts: &silent
          - exp_labels: {severity: critical, instance: pve1, job: vm-autoscale}
            exp_annotations:
              summary: The agent on pve1 does not decide. See `systemctl status vm-autoscale`.
      - alertname: VmAutoscaleSilent
        eval_time: 48h
        exp_alerts: *silent
  - name: a lasting problem is reported, and a short one is not
    interval: 1m
    input_series:
      - series: vm_autoscale_last_tick_timestamp_seconds{instance="pve1"}
        values: "0 60 120 120x40"
      - series: vm_autoscale_check_interval_seconds{instance="pve1"}
        values: "1x40"
      - series: vm_autoscale_last_tick_timestamp_seconds{instance="pve2"}
        values: "0 60 120 stale"
      - series: vm_autoscale_check_interval_seconds{instance="pve2"}
        values: "1 1 1 stale"
      - series: vm_autoscale_config_last_reload_successful{instance="pve1"}
        values: "0x40"
      - series: vm_autoscale_quorate{instance="pve1"}
        values: "1x40"
      - series: vm_autoscale_guest_info{instance="pve1", id="qemu/101", name="web"}
        values: "1x40"
      # This container lacks only headroom, which is no problem.
      - series: vm_autoscale_guest_info{instance="pve1", id="lxc/204", name="documents"}
        values: "1x40"
      - series: vm_autoscale_memory_verdict{instance="pve1", id="lxc/204", reason="at_max"}
        values: "1x40"
      - series: vm_autoscale_memory_verdict{instance="pve1", id="qemu/102", reason="host_full"}
        values: "1x5 stale"
      - series: vm_autoscale_problem{instance="pve1", what="notify-chat"}
        values: "1x40"
      - series: vm_autoscale_problem{instance="pve1", id="qemu/101", what="vm-101-cpu-max"}
        values: "1x40"
      - series: vm_autoscale_history_samples_lost_total{instance="pve1"}
        values: "0x10 3x30"
      - series: vm_autoscale_changes_total{instance="pve1", resource="cpu", direction="up", outcome="refused"}
        values: "0 1 2 3 4 5x40"
    alert_rule_test:
      - alertname: VmAutoscaleSilent
        eval_time: 3m
      - alertname: VmAutoscaleSilent
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: pve1}
            exp_annotations:
              summary: The agent on pve1 does not decide. See `systemctl status vm-autoscale`.
          - exp_labels: {severity: critical, instance: pve2}
            exp_annotations:
              summary: The agent on pve2 does not decide. See `systemctl status vm-autoscale`.
      - alertname: VmAutoscaleProblem
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: pve1, what: notify-chat}
            exp_annotations:
              summary: The agent on pve1 has the problem notify-chat. See `vm-autoscale status`.
      - alertname: VmAutoscaleSamplesLost
        eval_time: 5m
      - alertname: VmAutoscaleSamplesLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: pve1}
            exp_annotations:
              summary: The history on pve1 has gaps, because its disk is too slow or cannot be written.
      - alertname: VmAutoscaleConfigRejected
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: pve1}
            exp_annotations:
              summary: The configuration on pve1 is faulty, and the previous one stays active. See `vm-autoscale check-config`.
      - alertname: VmAutoscaleNoQuorum
        eval_time: 20m
      - alertname: VmAutoscaleVmAtMaximum
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: pve1, id: qemu/101, name: web}
            exp_annotations:
              summary: qemu/101 (web) needs more than it may have. See `vm-autoscale explain`.
      - alertname: VmAutoscaleNodeFull
        eval_time: 20m
      - alertname: VmAutoscaleChangesFail
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: pve1, resource: cpu}
            exp_annotations:
              summary: Changes of cpu fail on pve1. See `vm-autoscale history`.
