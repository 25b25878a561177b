# vm-autoscale: settings of this node. An empty file is valid: every key has a default.
# All keys with their meaning: man vm-autoscale.yaml, /usr/share/doc/vm-autoscale/examples/config.yaml
# After an edit: vm-autoscale check-config && systemctl reload vm-autoscale
#
# To let a VM grow, remove the "#" from the last six lines, and write its VMID in place of 117. Debian and Ubuntu need
# qemu-guest-agent and `qm set 117 --agent 1`. Reload, and run `qm reboot 117` once. `journalctl -u vm-autoscale` says what the VM
# can reach, and shows each change.

# A VM with this tag or in select.vms is managed, every other one is left alone. If only a pattern selects it, it keeps its vcpus and
# its cpulimit. Without limits of your own, a VM never gets more than
# its own configuration says (sockets x cores, memory).
select:
  tags: [autoscale]
#  vms: [117]               # the guests that the agent may change
#vms:
#  117:
#    prepare: true          # set the VM options that the maximums need
#    cpu: {max: 200%}       # of its configured size; or a range: {min: 2, max: 8}
#    memory: {max: 200%}    # or {min: 2GiB, max: 16GiB}
