# For prometheus.yml: the agent's metrics, which vm-autoscale-web serves (`systemctl enable --now vm-autoscale-web` on each
# node). The API token needs the role PVEAuditor on /:
#   pveum user add prometheus@pve
#   pveum user token add prometheus@pve scrape
#   pveum acl modify / --users prometheus@pve --tokens 'prometheus@pve!scrape' --roles PVEAuditor
scrape_configs:
  - job_name: vm-autoscale
    scheme: https
    authorization:
      type: PVEAPIToken
      # One line: prometheus@pve!scrape=SECRET
      credentials_file: /etc/prometheus/vm-autoscale.token
    tls_config:
      # /etc/pve/pve-root-ca.pem of the cluster.
      ca_file: /etc/prometheus/pve-root-ca.pem
    static_configs:
      - targets: ["pve1:9808", "pve2:9808"]
