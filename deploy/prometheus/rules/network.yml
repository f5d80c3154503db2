# Combines the probes of all monitors, to tell a failed zone, machine, route and process apart.
groups:
  - name: synod-network
    rules:
      - record: synod:probes:rate1m
        expr: sum by (cluster, from_zone, to_zone, target, remote, method, result) (rate(synod_probe_total[1m]))

      # Errors on the monitor's own machine say nothing about the network.
      - record: synod:probe_loss:ratio1m
        expr: |
          sum without (result) (synod:probes:rate1m{result=~"timeout|unreachable"})
          / (sum without (result) (synod:probes:rate1m{result!="error"}) > 0)

      - record: synod:machine_answers
        expr: min by (cluster, target) (synod:probe_loss:ratio1m{method!="grpc"}) <= 0.2

      - record: synod:process_bad
        expr: |
          max by (cluster, to_zone, target) (synod:probes:rate1m{method="grpc"}) > 0
          and on (cluster, target) synod:machine_answers
          unless on (cluster, target) synod:probes:rate1m{method="grpc", result=~"ok|refused"} > 0

      - record: synod:target_bad
        expr: synod:probe_loss:ratio1m{method="tcp"} > bool 0.2

      - record: synod:target_drained
        expr: label_replace(synod:node_registered{drained="true"}, "target", "n$1", "node", "(.*)")

      # Connections to a paused process time out once its backlog is full. That is no fault of the route.
      - record: synod:route_bad
        expr: |
          min by (cluster, from_zone, to_zone) (
            synod:target_bad{remote="true"}
            unless on (cluster, target) synod:target_drained
            unless on (cluster, target) (
              synod:process_bad and on (cluster, target) min by (cluster, target) (synod:target_bad) == 1))

      - record: synod:zone_bad
        expr: min by (cluster, to_zone) (synod:route_bad) == 1

      - record: synod:round_trip_seconds:median5m
        expr: |
          histogram_quantile(0.5,
            sum by (cluster, from_zone, to_zone, le) (rate(synod_probe_seconds_bucket{method="tcp"}[5m])))

      - alert: SynodZoneUnreachable
        expr: label_replace(synod:zone_bad, "zone", "$1", "to_zone", "(.*)")
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No other zone reaches zone {{ $labels.zone }}."
          runbook: docs/reference/alerts.md#synodzoneunreachable

      - alert: SynodMachineUnreachable
        expr: |
          min by (cluster, to_zone, target) (synod:target_bad) == 1
          unless on (cluster, target) (synod:machine_answers or synod:target_drained)
          unless on (cluster, to_zone) synod:zone_bad
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No monitor reaches the machine of {{ $labels.target }}."
          runbook: docs/reference/alerts.md#synodmachineunreachable

      - alert: SynodRouteBad
        expr: |
          synod:route_bad == 1
          unless on (cluster, to_zone) synod:zone_bad
          unless on (cluster, from_zone) label_replace(synod:zone_bad, "from_zone", "$1", "to_zone", "(.*)")
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The route from zone {{ $labels.from_zone }} to zone {{ $labels.to_zone }} loses connections."
          runbook: docs/reference/alerts.md#synodroutebad

      - alert: SynodProcessUnresponsive
        expr: synod:process_bad unless on (cluster, target) synod:target_drained
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The machine of {{ $labels.target }} answers, but its process doesn't."
          runbook: docs/reference/alerts.md#synodprocessunresponsive

      - alert: SynodRouteSlow
        expr: |
          synod:round_trip_seconds:median5m > 2 * (synod:round_trip_seconds:median5m offset 1d)
          and synod:round_trip_seconds:median5m > 0.005 + (synod:round_trip_seconds:median5m offset 1d)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The route from zone {{ $labels.from_zone }} to zone {{ $labels.to_zone }} is twice as slow as yesterday."
          runbook: docs/reference/alerts.md#synodrouteslow
