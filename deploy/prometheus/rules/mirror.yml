# Alerts about mirrors. They use only the metrics of the nodes, because a stuck kvmirror can look healthy.
groups:
  - name: synod-mirror
    rules:
      # The most advanced replica decides. A lagging one may report a former role, or a group that has left.
      - record: synod:mirror_role
        expr: |
          max by (cluster, group, pair, role) (
            synod_mirror_role and on (cluster, group, node) topk by (cluster, group) (1, synod_replica_applied_end))
          and on (cluster, group) synod:group_shards > 0

      # The lag of the best replica in the worst group. Unlike time(), timestamp() doesn't add the age of the scrape.
      - record: synod:mirror_lag_seconds
        expr: |
          max by (cluster) (
            min by (cluster, group) (timestamp(synod_mirror_round_timestamp_seconds) - synod_mirror_round_timestamp_seconds)
            and on (cluster, group) synod:mirror_role{role="secondary"})

      # 1 if all groups of a cluster are primary, and 0 if none is.
      - record: synod:mirror_primary:ratio
        expr: avg by (cluster, pair) (synod:mirror_role{role=~"primary|paused"} or 0 * synod:mirror_role)

      - alert: SynodMirrorTwoPrimaries
        expr: count by (pair) (synod:mirror_primary:ratio > 0) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Both clusters of the pair {{ $labels.pair }} accept writes."
          runbook: docs/reference/alerts.md#synodmirrortwoprimaries

      # A secondary alone proves nothing, because another Prometheus may scrape its primary.
      - alert: SynodMirrorNoPrimary
        expr: count by (pair) (synod:mirror_primary:ratio) > 1 unless on (pair) synod:mirror_primary:ratio == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Neither cluster of the pair {{ $labels.pair }} serves all keys."
          runbook: docs/reference/alerts.md#synodmirrornoprimary

      - alert: SynodMirrorLagging
        expr: synod:mirror_lag_seconds > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The secondary {{ $labels.cluster }} is {{ $value | humanizeDuration }} behind."
          runbook: docs/reference/alerts.md#synodmirrorlagging

      - alert: SynodMirrorNoCopy
        expr: |
          group by (cluster) (
            synod:mirror_role{role="secondary"} unless on (cluster, group) synod_mirror_round_timestamp_seconds)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The secondary {{ $labels.cluster }} has no complete copy."
          runbook: docs/reference/alerts.md#synodmirrornocopy

      - alert: SynodMirrorDeposed
        expr: group by (cluster) (synod:mirror_role{role="deposed"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} hasn't rejoined its mirror after a failover."
          runbook: docs/reference/alerts.md#synodmirrordeposed
