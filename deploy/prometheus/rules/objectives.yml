# Service level objectives over 30 days, and alerts on the rate at which their error budgets burn.
groups:
  - name: synod-objectives
    # The rules add up one sample per minute.
    interval: 1m
    rules:
      - record: synod:objective_target
        expr: vector(0.999)
        labels: {objective: availability}
      - record: synod:objective_target
        expr: vector(0.99)
        labels: {objective: latency}
      - record: synod:objective_target
        expr: vector(0.99)
        labels: {objective: propagation}
      - record: synod:objective_target
        expr: vector(0.999)
        labels: {objective: errors}

      - record: synod:events:1m
        expr: 60 * sum by (cluster, group, objective) (rate(synod_canary_events_total[2m]))
      - record: synod:bad_events:1m
        expr: 60 * sum by (cluster, group, objective) (rate(synod_canary_events_total{result="bad"}[2m]))
      - record: synod:events:1m
        expr: 60 * sum by (cluster) (rate(synod_client_calls_total{code!~"redirected|no_leader|throttled"}[2m]))
        labels: {objective: errors}
      - record: synod:bad_events:1m
        expr: 60 * sum by (cluster) (rate(synod_client_calls_total{code=~"full|unavailable"}[2m]))
        labels: {objective: errors}

      # The number of events whose budget the bad ones have used.
      - record: synod:budget_spent:1m
        expr: synod:bad_events:1m / on (objective) group_left () (1 - synod:objective_target)

      # A rate of 1 uses up the budget in 30 days. Each window counts at least one event per second, so that a single
      # failure doesn't page in a new or idle cluster.
      - record: synod:burn_rate:5m
        expr: sum_over_time(synod:budget_spent:1m[5m]) / clamp_min(sum_over_time(synod:events:1m[5m]), 300)
      - record: synod:burn_rate:30m
        expr: sum_over_time(synod:budget_spent:1m[30m]) / clamp_min(sum_over_time(synod:events:1m[30m]), 1800)
      - record: synod:burn_rate:1h
        expr: sum_over_time(synod:budget_spent:1m[1h]) / clamp_min(sum_over_time(synod:events:1m[1h]), 3600)
      - record: synod:burn_rate:6h
        expr: sum_over_time(synod:budget_spent:1m[6h]) / clamp_min(sum_over_time(synod:events:1m[6h]), 21600)
      - record: synod:burn_rate:3d
        expr: sum_over_time(synod:budget_spent:1m[3d]) / clamp_min(sum_over_time(synod:events:1m[3d]), 259200)

      - alert: SynodBudgetBurningFast
        expr: |
          synod:burn_rate:1h{objective=~"availability|errors"} > 14.4 and synod:burn_rate:5m > 14.4
          or synod:burn_rate:6h{objective=~"availability|errors"} > 6 and synod:burn_rate:30m > 6
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.objective }} budget burns {{ $value | humanize }} times too fast."
          runbook: docs/reference/alerts.md#synodbudgetburningfast

      - alert: SynodBudgetBurning
        expr: |
          synod:burn_rate:1h{objective=~"latency|propagation"} > 14.4 and synod:burn_rate:5m > 14.4
          or synod:burn_rate:6h{objective=~"latency|propagation"} > 6 and synod:burn_rate:30m > 6
          or synod:burn_rate:3d > 1 and synod:burn_rate:6h > 1
        labels: {severity: warning}
        annotations:
          summary: "At this rate, the {{ $labels.objective }} budget won't last for 30 days."
          runbook: docs/reference/alerts.md#synodbudgetburning

      # It stays until kvmon is restarted, because the cause may not show again.
      - alert: SynodWrongAnswer
        expr: sum by (cluster, group) (synod_canary_wrong_answers_total) > 0
        labels: {severity: critical}
        annotations:
          summary: "The canary got an outdated answer from group {{ $labels.group }}."
          runbook: docs/reference/alerts.md#synodwronganswer
