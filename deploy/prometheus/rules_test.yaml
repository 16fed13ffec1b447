# promtool test rules rules_test.yaml
rule_files: [rules.yaml]
evaluation_interval: 15s
tests:
- name: a healthy mesh has no alert
  interval: 15s
  input_series:
  - series: 'up{job="meshstore-server", member="a"}'
    values: 1x60
  - series: 'etcd_server_has_leader{job="meshstore-server", member="a"}'
    values: 1x60
  - series: 'etcd_server_has_leader{job="meshstore-server", member="b"}'
    values: 0x60
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 10m
    exp_samples: []
- name: the control plane is down
  interval: 15s
  input_series:
  - series: 'up{job="meshstore-server", member="a"}'
    values: 0x60
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 30s
    exp_samples: []
  - expr: ALERTS{alertstate="firing"}
    eval_time: 2m
    exp_samples:
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshControlPlaneDown", severity="critical"}'}
- name: members and proxies have problems
  interval: 15s
  input_series:
  - series: 'up{job="meshstore-server", member="a"}'
    values: 1x60
  - series: 'etcd_server_has_leader{job="meshstore-server"}'
    values: 0x60
  - series: 'meshstore_task_failures_total{task="reports"}'
    values: 0+1x60
  - series: 'meshstore_spans_dropped_total{namespace="shop", workload="web"}'
    values: 0+9x60
  - series: 'meshstore_requests_dropped_total{namespace="shop", workload="web"}'
    values: 0x60
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 10m
    exp_samples:
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshNoQuorum", severity="critical"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshTaskFailed", severity="warning", task="reports"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshProxyTelemetryDropped", severity="warning", namespace="shop", workload="web"}'}
- name: problems fire and resolve, unless they are silenced
  interval: 15s
  input_series:
  - series: 'up{job="meshstore-server", member="a"}'
    values: 1x60
  - series: 'meshstore_problem{problem="MeshServiceFailing", cluster="east", namespace="shop", service="orders", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_problem{problem="MeshMemberDown", cluster="east", member="b", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_problem{problem="MeshMemberDown", cluster="east", member="silenced", instance="a:2379"}'
    values: 0x12 stale
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 3m
    exp_samples:
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshServiceFailing", severity="critical", cluster="east", namespace="shop", service="orders"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshMemberDown", severity="critical", cluster="east", member="b"}'}
  - expr: ALERTS{alertstate="firing"}
    eval_time: 5m
    exp_samples: []
