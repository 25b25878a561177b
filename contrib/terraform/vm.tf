# A VM that vm-autoscale manages, with the provider bpg/proxmox. Terraform creates the VM and ignores the options that the agent
# changes afterwards: lifecycle.ignore_changes. To let it grow, give it these settings in the agent's configuration, and
# power-cycle it once:
#
#   prepare: true
#   cpu: {max: 400%}
#   memory: {max: 400%}
resource "proxmox_virtual_environment_vm" "web" {
  name      = "web"
  node_name = "pve1"

  # Opts in. autoscale-NAME picks the profile NAME.
  tags = ["autoscale"]

  # Debian and Ubuntu need qemu-guest-agent in the image to use new vCPUs and memory.
  agent {
    enabled = true
  }

  cpu {
    cores = 2 # the configured size; growth does not change it
  }

  memory {
    dedicated = 2048 # the configured size; growth does not change it
    floating  = 2048 # balloon in qm's words; with 0, the guest could not report its need
  }

  lifecycle {
    ignore_changes = [
      description,       # the notes: the agent adds a line that tells copies of the VM what was set here
      cpu[0].hotplugged, # vcpus
      cpu[0].limit,      # cpulimit
      kvm_arguments,     # args, with the vCPU slots and the virtio-mem device
      # With a memory ceiling, DIMMs or `shrink: always`, add memory[0].dedicated and memory[0].floating.
    ]
  }
}
