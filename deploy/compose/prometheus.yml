# Scrapes the services of compose.yml, with the labels that the rules and dashboards need.
global: { scrape_interval: 15s, evaluation_interval: 15s }
rule_files: [rules/*.yml]
scrape_configs:
  - job_name: synod
    static_configs:
      - { targets: ["n1:7301"], labels: { cluster: local, node: "1", zone: a } }
      - { targets: ["n2:7301"], labels: { cluster: local, node: "2", zone: b } }
      - { targets: ["n3:7301"], labels: { cluster: local, node: "3", zone: c } }
  - job_name: synod-monitor
    static_configs:
      - { targets: ["kvmon:7401"], labels: { cluster: local, zone: a } }
