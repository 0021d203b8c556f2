# Three nodes on one machine, with tokens, HTTPS and TLS between them. From the root of the repository:
#     config/make-secrets config/docker/secrets
#     docker compose --file config/docker/compose.yaml up --build --wait
# docs/deploy/docker.md has the rest.

name: phalanx

x-node: &node
  build:
    context: ../..
    dockerfile: config/docker/Dockerfile
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # Longer than node.shutdown_grace_ms.
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, curl, --fail, --silent, --cacert, /etc/phalanx/secrets/ca.crt, "https://localhost:8080/readyz"]
    interval: 5s
    timeout: 3s
    start_period: 5m

x-settings: &settings
  PHALANX__CLUSTER__LISTEN: 0.0.0.0:7080
  PHALANX__CLUSTER__PEERS: >-
    [{id = 1, address = "node-1:7080"}, {id = 2, address = "node-2:7080"}, {id = 3, address = "node-3:7080"}]
  PHALANX__TRANSPORT__TLS__CA_FILE: /etc/phalanx/secrets/ca.crt
  PHALANX__HTTP__TLS__CERTIFICATE_FILE: /etc/phalanx/secrets/https.crt
  PHALANX__HTTP__TLS__PRIVATE_KEY_FILE: /etc/phalanx/secrets/https.key
  PHALANX__AUTH__POLICY_FILE: /etc/phalanx/secrets/policy.toml
  # `phalanx doctor` recommends a backup.
  # PHALANX__BACKUP__URL: s3://company-backups/phalanx
  # PHALANX__BACKUP__REGION: eu-central-1
  # PHALANX__BACKUP__CREDENTIALS_FILE: /etc/phalanx/secrets/s3-keys
  # For `docker compose exec node-1 phalanx ...`.
  PHALANX_CA: /etc/phalanx/secrets/ca.crt

x-secrets: &secrets
  type: bind
  source: ./secrets/nodes
  target: /etc/phalanx/secrets
  read_only: true
  bind:
    create_host_path: false

services:
  node-1:
    <<: *node
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["data-1:/var/lib/phalanx", *secrets]
    environment:
      <<: *settings
      PHALANX__NODE__ID: 1
      PHALANX__CLUSTER__ADVERTISE: node-1:7080
      PHALANX__TRANSPORT__TLS__CERTIFICATE_FILE: /etc/phalanx/secrets/node-1.crt
      PHALANX__TRANSPORT__TLS__PRIVATE_KEY_FILE: /etc/phalanx/secrets/node-1.key

  node-2:
    <<: *node
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["data-2:/var/lib/phalanx", *secrets]
    environment:
      <<: *settings
      PHALANX__NODE__ID: 2
      PHALANX__CLUSTER__ADVERTISE: node-2:7080
      PHALANX__TRANSPORT__TLS__CERTIFICATE_FILE: /etc/phalanx/secrets/node-2.crt
      PHALANX__TRANSPORT__TLS__PRIVATE_KEY_FILE: /etc/phalanx/secrets/node-2.key

  node-3:
    <<: *node
    ports: ["127.0.0.1:8083:8080"]
    volumes: ["data-3:/var/lib/phalanx", *secrets]
    environment:
      <<: *settings
      PHALANX__NODE__ID: 3
      PHALANX__CLUSTER__ADVERTISE: node-3:7080
      PHALANX__TRANSPORT__TLS__CERTIFICATE_FILE: /etc/phalanx/secrets/node-3.crt
      PHALANX__TRANSPORT__TLS__PRIVATE_KEY_FILE: /etc/phalanx/secrets/node-3.key

volumes:
  data-1:
  data-2:
  data-3:
