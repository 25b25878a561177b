# vm-autoscale: settings of this node alone. Most nodes need none, and an empty file is valid.
#
# Write your settings to /etc/pve/vm-autoscale/config.yaml. That file works on a single node, and applies to all nodes of a
# cluster. A key that you set here overrides the same key there, and does not follow a guest to another node.
#
# A first example: /usr/share/doc/vm-autoscale/README.md
# All keys with their meaning: man vm-autoscale.yaml, /usr/share/doc/vm-autoscale/examples/config.yaml
# After an edit: vm-autoscale check-config && systemctl reload vm-autoscale
