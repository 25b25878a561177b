# A login in the URL of a server, and a recipient from the environment of the old service.
scaling_limits: {max_cores: 8, min_ram_mb: 1024, max_ram_mb: 8192}
gotify:
  enabled: true
  server_url: https://proxy:hunter2-proxy@gotify.example.com/push
  app_token: hunter2-token
alerts:
  email_enabled: true
  email_recipient: ${ADMIN}@example.com, ops@example.com
  smtp_server: mail.example.com
