# Scrapes the three nodes of the Compose file. Copy the job into your own configuration.
# The rules and the dashboard expect one job per cluster, with a name that starts with "phalanx".

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: phalanx
    # Omit the next three keys for nodes without [http.tls] and [auth]. Paths are relative to this file.
    scheme: https
    tls_config:
      ca_file: ../docker/secrets/nodes/ca.crt
    authorization:
      credentials_file: ../docker/secrets/metrics.token
    static_configs:
      - targets: ["127.0.0.1:8081", "127.0.0.1:8082", "127.0.0.1:8083"]
