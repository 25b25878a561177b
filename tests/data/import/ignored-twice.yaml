DEFAULT:
  ignore_lxc: []
  ignore_lxc: [102]
  uptime_kuma_webhook_url: ${KUMA}
