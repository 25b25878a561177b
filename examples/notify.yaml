# Every key of the section notify, with its default if there is one. Copy the keys that you need into
# /etc/vm-autoscale/config.yaml, then test them: vm-autoscale notify-test
#
# A secret can be written here, or in a file (mode 0600), or in a credential of the service:
#   token: AbCdEf
#   token: {file: /etc/vm-autoscale/gotify.token}
#   token: {credential: gotify-token}     # systemctl edit vm-autoscale: [Service] LoadCredential=gotify-token:/path
# Files and credentials are read for each message. Secrets and addresses are never logged or shown.
notify:
  # The wait for more events before a message is sent. Several events then arrive as one digest.
  gather: 3s
  # The time in which a repeated event is sent only once. After the end of a problem, its next start is sent again.
  repeat_after: 15m
  # The day and the time of the weekly summary, by the node's clock; off by default. One agent sends it for the cluster.
  weekly: monday 08:00

  # Without channels, the agent has one of the type pve, for warnings and errors. `channels: {}` sends nothing.
  channels:
    # You choose the name. notify-test, the journal and status use it.
    phone:
      # gotify, smtp, webhook, pve or command.
      type: gotify
      # gotify and webhook: the address of the server.
      url: https://gotify.example.com
      # gotify: the token of an application, from Gotify's page "Apps".
      token: {file: /etc/vm-autoscale/gotify.token}
      # gotify: the priority of every message, 0 to 10. Without this key: info 1, notice 3, warning 5, error 9.
      priority: 5
      # gotify and webhook: additional headers, for example for a reverse proxy.
      headers: {X-Proxy-Key: {file: /etc/vm-autoscale/proxy.key}}

      # The following keys are valid for every channel.

      # The severities to send. info: a change succeeded. notice: a VM is changed for the first time, or a problem has
      # ended. warning: a change failed or was incomplete. error: an admin should act. The end of a problem is always sent to the channels
      # that reported its start. Your own commands are notices. Without this key, a channel with "events" also gets notices.
      severities: [warning, error]
      # The topics to send; without this key all of them: scaled_up, scaled_down, partial, pending, refused, unknown,
      # wants_more, host_limit, program_killed, breaker_opened, taken_over, released, command, config_loaded,
      # config_rejected, degraded, recovered, daily, weekly, started, stopped.
      events: [scaled_up, scaled_down, refused, wants_more, host_limit, degraded, recovered]
      # Send events of VMs with one of these tags, and of the VMs under "vms"; without both keys, of all VMs.
      tags: [production]
      # Send events of these VMs, and of VMs with one of the tags under "tags".
      vms: [101]
      # The maximum number of messages in an hour. Further events are sent later as a digest.
      max_per_hour: 30
      # The time limit for one attempt.
      timeout: 10s
      # A Jinja template that replaces the built-in subject. Values: headline, advice, topic, vmid, vm_name (none in a
      # digest), subject, text, severity, priority (1 to 4), node, at, id, repeat, dropped, and events with all figures.
      subject: "{{ subject }}"
      # A Jinja template that replaces the built-in text, with the same values as "subject".
      text: "{{ text }}"

      # gotify, smtp and webhook: additional trusted certificates. Servers that curl trusts on this node need no such
      # file.
      ca_file: /etc/ssl/private-ca.pem
      # gotify and webhook: a proxy. Without this key, the variables https_proxy, http_proxy and no_proxy of the service
      # apply.
      proxy: http://proxy.example.com:3128

    # Mail through the Postfix of the node needs only these keys.
    root-mail:
      type: smtp
      to: [admin@example.com]

    mail:
      type: smtp
      # smtp: the mail server. Without this key, the Postfix of the node (localhost).
      server: mail.example.com
      # smtp: none (default for localhost), starttls (default for other servers) or implicit.
      tls: starttls
      # smtp: the port. The default depends on tls: none 25, starttls 587, implicit 465.
      port: 587
      # smtp: the user name, if the server requires a login. PLAIN and LOGIN work; a server that requires OAuth, as
      # Microsoft 365 does by default, needs a relay.
      username: pve1@example.com
      # smtp: the password for the user name.
      password: {credential: mail-password}
      # smtp: the name in EHLO. The default is the full name of the node in /etc/hosts, else the address of the node.
      ehlo: pve1.example.com
      # smtp: the sender. The default for localhost is vm-autoscale at the name in EHLO.
      from: vm-autoscale <pve1@example.com>
      # smtp: the recipients. Each gets a separate mail.
      to: [admin@example.com, oncall@example.com]
      # Additional trusted certificates.
      ca_file: /etc/ssl/private-ca.pem

    # The targets and matchers under Datacenter, Notifications. The messages have the type system-mail and the severity
    # unknown there, because Proxmox VE accepts other notifications only from its own programs.
    datacenter:
      type: pve
      # command: the program. pve: the forwarder; without this key, the path of the package proxmox-mail-forward.
      program: /usr/libexec/proxmox-mail-forward

    # Push services: ntfy, slack (also Mattermost and Rocket.Chat), discord, teams, telegram, pushover.
    push:
      type: webhook
      # webhook: sets the body for this service. slack, discord and teams need the url that the service shows; ntfy,
      # telegram and pushover need a url only for a server of your own. That of telegram ends in /bot{{ fields.token }}/sendMessage.
      preset: ntfy
      url: https://ntfy.example.com/
      # webhook: values for the template, and for {{ fields.NAME }} in the url. Required fields: topic for ntfy, token
      # and chat_id for telegram (message_thread_id for a topic of a forum), token and user for pushover.
      fields: {topic: {file: /etc/vm-autoscale/ntfy.topic}}
      headers: {Authorization: Bearer tk_example}

    # Any other HTTP service.
    hook:
      type: webhook
      url: https://example.com/hook
      # webhook: POST, PUT or GET. GET sends no body.
      method: POST
      headers: {X-Team: infrastructure}
      # webhook: the type of the body. With a JSON type, the template inserts values as JSON, strings with quotes.
      content_type: application/json
      # webhook: the template of the body. Without this key, the message is sent as JSON with all fields.
      body: |
        {"title": {{ subject }}, "message": {{ text }}, "level": {{ priority }}, "team": {{ fields.team }}}
      # Additional values for the template.
      fields: {team: infrastructure}
      # webhook: the maximum length of the text, in characters. With this key, the weekly summary has a few lines.
      max_text: 4000
      # webhook: signs the body with HMAC-SHA-256, sent as sha256=…
      signature:
        # The key, which the receiver knows too.
        secret: {file: /etc/vm-autoscale/hook.key}
        # The header for the signature.
        header: X-Signature-256

    # A program that gets the message as JSON on standard input. Exit code 75 requests another attempt later. Only root
    # may have write access to the program, to each path among its arguments, and to the directories above them.
    script:
      type: command
      program: /usr/local/sbin/on-vm-autoscale
      # command: the arguments of the program. No shell interprets them.
      args: [--from, vm-autoscale]

  # The agent calls this address while it is healthy. An uptime service (Uptime Kuma, Healthchecks) raises an alarm when
  # the calls stop.
  heartbeat:
    # The address from the uptime service.
    url: {file: /etc/vm-autoscale/heartbeat.url}
    # The time between two calls.
    every: 60s
    # The file with the certificate of a private CA.
    ca_file: /etc/ssl/private-ca.pem
    # A proxy for the calls.
    proxy: http://proxy.example.com:3128
