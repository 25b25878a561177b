proxmox_hosts:
  - {name: pve1.berlin}
  - {name: pve1.paris}
virtual_machines:
  - {vm_id: 101, proxmox_host: pve1.paris, scaling_enabled: true}
