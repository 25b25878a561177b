TIER_big:
  max_cores: 8
  lxc_containers: [102, 300]
TIER_v1.2:
  max_cores: 2
  lxc_containers: [102]
TIER_null:
  max_cores: 3
  lxc_containers: [103]
TIER_plain:
  lxc_containers: [104]
gotify_token: hunter2
