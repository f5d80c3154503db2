# Makes Grafana load Synod's dashboards.
apiVersion: 1
providers:
  - { name: Synod, folder: Synod, type: file, options: { path: /etc/grafana/dashboards } }
