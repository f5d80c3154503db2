# Sends critical alerts to a pager and warnings to a ticket queue. Replace the two webhooks with your own receivers.
route:
  receiver: ticket
  group_by: [cluster, alertname]
  group_wait: 15s
  group_interval: 1m
  routes:
    - matchers: [severity="critical"]
      receiver: page

receivers:
  - name: page
    webhook_configs:
      - url: http://127.0.0.1:5001/page
  - name: ticket
    webhook_configs:
      - url: http://127.0.0.1:5001/ticket

inhibit_rules:
  # An unreachable zone explains the alerts about everything in it.
  - source_matchers: [alertname="SynodZoneUnreachable"]
    target_matchers: [alertname=~"Synod(NodeDown|MonitorDown)"]
    equal: [cluster, zone]
  - source_matchers: [alertname="SynodZoneUnreachable"]
    target_matchers: [alertname=~"Synod(MachineUnreachable|ProcessUnresponsive|RouteBad|RouteSlow)"]
    equal: [cluster, to_zone]
