# Tests of objectives.yml, for `promtool test rules`.
rule_files: [../rules/objectives.yml]
evaluation_interval: 1m
tests:
  - name: SynodBudgetBurningFast fires for one group that fails for two minutes
    interval: 1m
    input_series:
      - {series: 'synod_canary_events_total{group="1", objective="availability", result="good"}', values: 0+60x60 3600+0x5}
      - {series: 'synod_canary_events_total{group="1", objective="availability", result="bad"}', values: 0+0x60 60+60x5}
      - {series: 'synod_canary_events_total{group="2", objective="availability", result="good"}', values: 0+60x70}
      - {series: 'synod_canary_events_total{group="2", objective="availability", result="bad"}', values: 0+0x70}
    promql_expr_test:
      - expr: count by (group) (ALERTS{alertname="SynodBudgetBurningFast", alertstate="firing"})
        eval_time: 62m
        exp_samples: [{labels: '{group="1"}', value: 1}]

  - name: SynodBudgetBurningFast fires after six hours with 0.7 % errors, which throttled attempts don't dilute
    interval: 1m
    input_series:
      - {series: 'synod_client_calls_total{code="ok"}', values: 0+993x360}
      - {series: 'synod_client_calls_total{code="throttled"}', values: 0+9000x360}
      - {series: 'synod_client_calls_total{code="unavailable"}', values: 0+7x360}
    promql_expr_test:
      - expr: count by (objective) (ALERTS{alertname="SynodBudgetBurningFast", alertstate="firing"})
        eval_time: 6h
        exp_samples: [{labels: '{objective="errors"}', value: 1}]

  - name: SynodBudgetBurningFast stays quiet ten minutes after an outage
    interval: 1m
    input_series:
      - {series: 'synod_canary_events_total{group="1", objective="availability", result="good"}', values: 0+60x80}
      - {series: 'synod_canary_events_total{group="1", objective="availability", result="bad"}', values: 0+0x60 100+0x20}
    alert_rule_test: [{alertname: SynodBudgetBurningFast, eval_time: 71m, exp_alerts: []}]

  - name: SynodBudgetBurningFast stays quiet for a few failures in a new and idle cluster
    interval: 1m
    input_series:
      - {series: 'synod_client_calls_total{code="ok"}', values: 0+0x20}
      - {series: 'synod_client_calls_total{code="unavailable"}', values: 0 0 20 20}
    alert_rule_test: [{alertname: SynodBudgetBurningFast, eval_time: 3m, exp_alerts: []}]

  - name: SynodBudgetBurningFast stays quiet for the callers' faults, for retries, and for latency
    interval: 1m
    input_series:
      - {series: 'synod_client_calls_total{code="full"}', values: 0+0x20}
      - {series: 'synod_client_calls_total{code="failed"}', values: 0+600x20}
      - {series: 'synod_client_calls_total{code="cancelled"}', values: 0+600x20}
      - {series: 'synod_client_calls_total{code="no_leader"}', values: 0+600x20}
      - {series: 'synod_client_calls_total{code="quota_exceeded"}', values: 0+600x20}
      - {series: 'synod_client_calls_total{code="throttled"}', values: 0+600x20}
      - {series: 'synod_canary_events_total{group="1", objective="latency", result="good"}', values: 0+0x20}
      - {series: 'synod_canary_events_total{group="1", objective="latency", result="bad"}', values: 0+60x20}
    alert_rule_test: [{alertname: SynodBudgetBurningFast, eval_time: 15m, exp_alerts: []}]

  - name: SynodBudgetBurning fires for latency
    interval: 1m
    input_series:
      - {series: 'synod_canary_events_total{group="1", objective="latency", result="good"}', values: 0+0x20}
      - {series: 'synod_canary_events_total{group="1", objective="latency", result="bad"}', values: 0+60x20}
    promql_expr_test:
      - expr: count by (objective) (ALERTS{alertname="SynodBudgetBurning", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{objective="latency"}', value: 1}]

  - name: SynodBudgetBurning fires for propagation
    interval: 1m
    input_series:
      - {series: 'synod_canary_events_total{group="1", objective="propagation", result="good"}', values: 0+0x20}
      - {series: 'synod_canary_events_total{group="1", objective="propagation", result="bad"}', values: 0+60x20}
    promql_expr_test:
      - expr: count by (objective) (ALERTS{alertname="SynodBudgetBurning", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{objective="propagation"}', value: 1}]

  - name: SynodBudgetBurning fires after seven hours with 0.2 % errors
    interval: 1m
    input_series:
      - {series: 'synod_client_calls_total{code="ok"}', values: 0+998x420}
      - {series: 'synod_client_calls_total{code="full"}', values: 0+2x420}
    promql_expr_test:
      - expr: count by (objective) (ALERTS{alertname="SynodBudgetBurning", alertstate="firing"})
        eval_time: 7h
        exp_samples: [{labels: '{objective="errors"}', value: 1}]

  - name: SynodBudgetBurning stays quiet within the budget
    interval: 1m
    input_series:
      - {series: 'synod_client_calls_total{code="ok"}', values: 0+1999x420}
      - {series: 'synod_client_calls_total{code="full"}', values: 0+1x420}
    alert_rule_test: [{alertname: SynodBudgetBurning, eval_time: 7h, exp_alerts: []}]

  - name: SynodWrongAnswer fires even if it came before the first scrape
    interval: 1m
    input_series:
      - {series: 'synod_canary_wrong_answers_total', values: 1+0x20}
    promql_expr_test:
      - expr: count by () (ALERTS{alertname="SynodWrongAnswer", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: SynodWrongAnswer stays quiet without one
    interval: 1m
    input_series:
      - {series: 'synod_canary_wrong_answers_total', values: 0+0x20}
    alert_rule_test: [{alertname: SynodWrongAnswer, eval_time: 15m, exp_alerts: []}]
