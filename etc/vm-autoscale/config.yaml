# The settings of vm-autoscale. It changes no guest until you select one here.
#
# To use an example, remove the first # from each of its lines. Then run:
# `vm-autoscale check-config && systemctl reload vm-autoscale`
# `journalctl -u vm-autoscale` names each change, and each step that is left to you.
#
# In a cluster, keep the same lines in /etc/pve/vm-autoscale/config.yaml instead, so
# that they follow a guest to another node. All keys: man vm-autoscale.yaml

# Example 1: one VM with a range. Write its VMID in place of 117.
# A VM needs one power cycle (`qm reboot 117`) before it can grow.
#select:
#  vms: [117]
#vms:
#  117:
#    prepare: true                  # set the VM options that the maximums need
#    cpu: {min: 2, max: 8}
#    memory: {min: 2GiB, max: 16GiB}

# Example 2, in place of example 1: all guests can grow to twice their size.
#select:
#  vms: ["100-999999999"]
#profiles:
#  default:
#    prepare: true
#    cpu: {max: 200%}
#    memory: {max: 200%}

# Example 3, in place of 1 and 2: fixed thresholds, a cooldown, and limits for the node.
#select:
#  vms: [117]
#vms:
#  117:
#    prepare: true
#    policy: threshold              # grow above `high`, shrink below `low`
#    cpu: {min: 2, max: 8, high: 80%, low: 20%}
#    memory: {min: 2GiB, max: 16GiB, high: 80%, low: 20%}
#    cooldown: {up: 10s, down: 5m}  # the least time between two changes
#host:
#  max_cpu: 90%                     # no guest grows while the node uses more
#  max_memory: 90%

# Example 4, beside any other: send problems to Gotify, and by the node's mail server.
# Write the token into its file, and try both with `vm-autoscale notify-test`.
#notify:
#  channels:
#    phone:
#      type: gotify
#      url: https://gotify.example.com
#      token: {file: /etc/pve/priv/vm-autoscale/gotify.token}
#    mail:
#      type: smtp
#      to: [admin@example.com]
