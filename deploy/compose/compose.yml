# A local cluster with a monitor, Prometheus and Grafana. Nothing asks for a password, so all ports are on loopback.
name: synod

x-synod: &synod
  build: { context: ../.., dockerfile: deploy/container/Dockerfile }
  environment: { KVCTL_ENDPOINTS: "n1:7101,n2:7101,n3:7101" }
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]

services:
  n1:
    <<: *synod
    command: kvserver --config /etc/synod/node.toml --node 1 --zone a
    volumes: ["./node.toml:/etc/synod/node.toml:ro", "n1:/var/lib/synod"]
    ports: ["127.0.0.1:7101:7101"]
  n2:
    <<: *synod
    command: kvserver --config /etc/synod/node.toml --node 2 --zone b
    volumes: ["./node.toml:/etc/synod/node.toml:ro", "n2:/var/lib/synod"]
    ports: ["127.0.0.1:7102:7101"]
  n3:
    <<: *synod
    command: kvserver --config /etc/synod/node.toml --node 3 --zone c
    volumes: ["./node.toml:/etc/synod/node.toml:ro", "n3:/var/lib/synod"]
    ports: ["127.0.0.1:7103:7101"]
  kvmon:
    <<: *synod
    command: kvmon run --zone a --listen 0.0.0.0:7401
  prometheus:
    image: prom/prometheus:v3.5.0
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/rules:/etc/prometheus/rules:ro
    ports: ["127.0.0.1:9090:9090"]
  grafana:
    image: grafana/grafana:12.1.0
    environment: { GF_AUTH_ANONYMOUS_ENABLED: "true" }
    volumes:
      - ./grafana-datasource.yml:/etc/grafana/provisioning/datasources/synod.yml:ro
      - ./grafana-dashboards.yml:/etc/grafana/provisioning/dashboards/synod.yml:ro
      - ../grafana/dashboards:/etc/grafana/dashboards:ro
    ports: ["127.0.0.1:3000:3000"]

volumes: { n1: {}, n2: {}, n3: {} }
