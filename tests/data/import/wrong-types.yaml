# Nothing is as it should be; what is right among it is kept.
scaling_limits: {max_cores: 4}
scaling_thresholds:
  cpu: {high: "80%", low: 20}
  ram: [85, 25]
scaling_limits:
  min_cores: 9
  max_cores: 0
  min_ram_mb: 2048.5
  max_ram_mb: 8 GB
check_interval: five minutes
scale_cooldown: -1
scale_down_after_cycles: 1000
dry_run: maybe
notification_dedup_seconds: 99999999
proxmox_hosts:
  - name: pve1
    ssh_password: {hunter2: x}
  - hunter2-in-the-list
virtual_machines:
  - vm_id: 101
    proxmox_host: pve1
    scaling_enabled: true
    cpu_scaling: true
    ram_scaling: true
    thresholds: {cpu_high: 10, cpu_low: 60, ram_high: 150}
    scaling_limits: {min_cores: 12, max_cores: 4}
    schedule: nightly
  - vm_id: 101
    proxmox_host: pve1
    scaling_enabled: true
  - vm_id: 7
    proxmox_host: pve1
  - proxmox_host: pve1
  - just a word
host_limits: none
gotify: {enabled: true, server_url: not an address, app_token: hunter2-token}
alerts: {email_enabled: true, email_recipient: admin@example.com, smtp_password: hunter2-mail}
logging: INFO
max_core: 4
