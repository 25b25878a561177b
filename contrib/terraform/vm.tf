# A VM that vm-autoscale manages, with the provider bpg/proxmox. Terraform creates the VM and ignores the options that the agent
# changes afterwards: lifecycle.ignore_changes. To let its memory grow, give it these settings in the agent's configuration, and
# power-cycle it once:
#
#   prepare: true
#   memory: {max: 400%}
resource "proxmox_virtual_environment_vm" "web" {
  name      = "web"
  node_name = "pve1"

  # Opts in. autoscale-NAME picks the profile NAME.
  tags = ["autoscale"]

  # With cpu, the number of vCPUs can change while the VM runs. Needs version 0.93 of the provider or newer.
  hotplug = "network,disk,usb,cpu"

  # Debian and Ubuntu need qemu-guest-agent in the image to use new vCPUs and memory.
  agent {
    enabled = true
  }

  cpu {
    cores      = 8 # the most that the VM may have
    hotplugged = 2 # the vCPUs with which it is created: vcpus in qm's words
    numa       = true
  }

  memory {
    dedicated = 2048 # the configured size; growth through virtio-mem does not change it
    floating  = 2048 # balloon in qm's words; with 0, the guest could not report its need
  }

  lifecycle {
    ignore_changes = [
      description,       # the notes: the agent adds a line that tells copies of the VM what was set here
      cpu[0].hotplugged, # vcpus
      cpu[0].limit,      # cpulimit
      kvm_arguments,     # args, with the virtio-mem device
      # With a memory ceiling, DIMMs or `shrink: always`, add memory[0].dedicated and memory[0].floating.
    ]
  }
}
