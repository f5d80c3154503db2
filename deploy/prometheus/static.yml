# A Prometheus with a fixed list of targets. These are the ports of `kvctl demo` and `kvmon run`.
global:
  # The rules need an interval of at most 20 s.
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules/*.yml

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  - job_name: synod
    # For nodes with TLS or roles:
    # scheme: https
    # tls_config: {ca_file: ca.pem}
    # authorization: {credentials_file: prometheus.token}
    static_configs:
      - targets: ["127.0.0.1:7301"]
        labels: {cluster: demo, node: "1", zone: default}
      - targets: ["127.0.0.1:7302"]
        labels: {cluster: demo, node: "2", zone: default}
      - targets: ["127.0.0.1:7303"]
        labels: {cluster: demo, node: "3", zone: default}

  - job_name: synod-monitor
    static_configs:
      - targets: ["127.0.0.1:7401"]
        labels: {cluster: demo, zone: default}

  # For `kvmirror run` with metrics = "127.0.0.1:7501". Also add the second cluster's nodes above, with another `cluster`.
  # - job_name: synod-mirror
  #   static_configs:
  #     - targets: ["127.0.0.1:7501"]
  #       labels: {cluster: demo}

  # For `kvredis --metrics 127.0.0.1:7601`.
  # - job_name: synod-gateway
  #   static_configs:
  #     - targets: ["127.0.0.1:7601"]
  #       labels: {cluster: demo}
