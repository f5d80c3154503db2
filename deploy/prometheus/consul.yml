# A Prometheus that finds nodes, monitors and mirrors in Consul. Don't drop unhealthy targets: their alerts would resolve.
# If Consul has ACLs, enable the three lines with consul.token. Without a token, Prometheus finds no targets.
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
    # tls_config: {ca_file: ca.pem}
    # authorization: {credentials_file: prometheus.token}
    consul_sd_configs:
      - server: 127.0.0.1:8500
        # authorization: {credentials_file: consul.token}
        services: [synod]
    relabel_configs:
      - action: labelmap
        regex: __meta_consul_service_metadata_(cluster|node|zone)
      - source_labels: [__meta_consul_service_metadata_scheme]
        regex: (https?)
        target_label: __scheme__

  - job_name: synod-monitor
    consul_sd_configs:
      - server: 127.0.0.1:8500
        # authorization: {credentials_file: consul.token}
        services: [synod-monitor]
    relabel_configs:
      - action: labelmap
        regex: __meta_consul_service_metadata_(cluster|zone)

  - job_name: synod-mirror
    consul_sd_configs:
      - server: 127.0.0.1:8500
        # authorization: {credentials_file: consul.token}
        services: [synod-mirror]
    relabel_configs:
      - action: labelmap
        regex: __meta_consul_service_metadata_(cluster)
