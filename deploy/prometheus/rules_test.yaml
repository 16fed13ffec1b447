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
  - series: 'etcd_mvcc_db_total_size_in_bytes{job="meshstore-server"}'
    values: 90x60
  - series: 'etcd_server_quota_backend_bytes{job="meshstore-server"}'
    values: -1x60
  - series: 'meshstore_telemetry_backend_up{backend="otel"}'
    values: 1x60
  - series: 'meshstore_telemetry_backend_dropped_total{backend="otel"}'
    values: 7x60
  - series: 'meshstore_slo_burn_rate{namespace="shop", objective="recovered", destination_service="orders.shop.svc.cluster.local", window="1h"}'
    values: 20x60
  - series: 'meshstore_slo_burn_rate{namespace="shop", objective="recovered", destination_service="orders.shop.svc.cluster.local", window="5m"}'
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
  - series: 'etcd_mvcc_db_total_size_in_bytes{job="meshstore-server"}'
    values: 90x60
  - series: 'etcd_server_quota_backend_bytes{job="meshstore-server"}'
    values: 100x60
  - series: 'meshstore_task_failures_total{task="reports"}'
    values: 0+1x60
  - series: 'meshstore_config_unreadable_resources'
    values: 1x60
  - series: 'meshstore_telemetry_backend_up{backend="otel", member="a"}'
    values: 0x60
  - series: 'meshstore_telemetry_backend_up{backend="otel", member="b"}'
    values: 1x60
  - series: 'meshstore_telemetry_backend_dropped_total{backend="otel"}'
    values: 0+9x60
  - series: 'meshstore_spans_dropped_total{namespace="shop", workload="web"}'
    values: 0+9x60
  - series: 'meshstore_requests_dropped_total{namespace="shop", workload="web"}'
    values: 0x60
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 10m
    exp_samples:
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshNoQuorum", severity="critical"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshStoreNearlyFull", severity="warning", job="meshstore-server"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshTaskFailed", severity="warning", task="reports"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshConfigUnreadable", severity="critical"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshTelemetryBackendFailing", severity="warning", backend="otel"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshTelemetryDropped", severity="warning", backend="otel"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshProxyTelemetryDropped", severity="warning", namespace="shop", workload="web"}'}
- name: a budget burns in a long and a short window
  interval: 15s
  input_series:
  - series: 'up{job="meshstore-server", member="a"}'
    values: 1x60
  - series: 'meshstore_slo_burn_rate{namespace="shop", objective="fast", destination_service="orders.shop.svc.cluster.local", window="1h"}'
    values: 20x60
  - series: 'meshstore_slo_burn_rate{namespace="shop", objective="fast", destination_service="orders.shop.svc.cluster.local", window="5m"}'
    values: 20x60
  - series: 'meshstore_slo_burn_rate{namespace="shop", objective="fast", destination_service="orders.shop.svc.cluster.local", window="6h"}'
    values: 7x60
  - series: 'meshstore_slo_burn_rate{namespace="shop", objective="fast", destination_service="orders.shop.svc.cluster.local", window="30m"}'
    values: 7x60
  - series: 'meshstore_slo_burn_rate{namespace="shop", objective="slow", destination_service="orders.shop.svc.cluster.local", window="3d"}'
    values: 2x60
  - series: 'meshstore_slo_burn_rate{namespace="shop", objective="slow", destination_service="orders.shop.svc.cluster.local", window="6h"}'
    values: 2x60
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 1m
    exp_samples:
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshSLOFastBurn", severity="critical", namespace="shop", service="orders", objective="fast"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshSLOSlowBurn", severity="warning", namespace="shop", service="orders", objective="slow"}'}
- name: conditions fire and resolve
  interval: 15s
  input_series:
  - series: 'up{job="meshstore-server", member="a"}'
    values: 1x60
  - series: 'meshstore_service_failing{cluster="east", namespace="shop", service="orders", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_service_degraded{cluster="east", namespace="shop", service="orders", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_service_without_endpoints{cluster="east", namespace="shop", service="orders", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_rollout_rolled_back{cluster="east", namespace="shop", service="orders", version="v2", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_config_rolled_back{cluster="east", revision="7", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_config_rejected{cluster="east", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_proxy_certificate_expiring{cluster="east", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_ca_certificate_expiring{cluster="east", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_secret_certificate_expiring{cluster="east", namespace="shop", secret="tls", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_member_down{cluster="east", member="b", instance="a:2379"}'
    values: 1x12 stale
  - series: 'meshstore_peer_unreachable{cluster="east", peer="west", instance="a:2379"}'
    values: 1x12 stale
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 3m
    exp_samples:
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshServiceFailing", severity="critical", cluster="east", namespace="shop", service="orders"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshServiceDegraded", severity="warning", cluster="east", namespace="shop", service="orders"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshServiceWithoutEndpoints", severity="critical", cluster="east", namespace="shop", service="orders"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshRolloutRolledBack", severity="warning", cluster="east", namespace="shop", service="orders", version="v2"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshConfigRolledBack", severity="info", cluster="east", revision="7"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshConfigRejected", severity="warning", cluster="east"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshProxyCertificateExpiring", severity="critical", cluster="east"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshCACertificateExpiring", severity="critical", cluster="east"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshSecretCertificateExpiring", severity="warning", cluster="east", namespace="shop", secret="tls"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshMemberDown", severity="critical", cluster="east", member="b"}'}
    - {value: 1, labels: 'ALERTS{alertstate="firing", alertname="MeshPeerUnreachable", severity="critical", cluster="east", peer="west"}'}
  - expr: ALERTS{alertstate="firing"}
    eval_time: 5m
    exp_samples: []
