# Alerting rules for Prometheus 2.42 or later. They need the targets of /v1/prometheus/targets: see docs/tasks/alerts.md.
groups:
# The control plane cannot send these itself. Keep them also if a TelemetryBackend receives the others.
- name: meshstore-control-plane
  rules:
  - alert: MeshControlPlaneDown
    expr: absent(up{job="meshstore-server"} == 1)
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "No member of the control plane responds."
      description: "Proxies keep their last configuration until their certificates expire."
  - alert: MeshNoQuorum
    expr: max(etcd_server_has_leader{job="meshstore-server"}) == 0
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "The control plane has no quorum."
      description: "It accepts no changes, issues no certificates and sends no alerts."
  - alert: MeshStoreNearlyFull
    expr: etcd_mvcc_db_total_size_in_bytes{job="meshstore-server"} / etcd_server_quota_backend_bytes{job="meshstore-server"} > 0.8
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The store of {{ $labels.member }} has used more than 80 % of its quota."
      description: "At the quota it accepts no writes."
  - alert: MeshTaskFailed
    expr: sum by (instance, task) (increase(meshstore_task_failures_total[10m])) > 0
    labels: {severity: warning}
    annotations:
      summary: "The task {{ $labels.task }} of {{ $labels.instance }} has crashed."
      description: "The log of that server or proxy has the cause."
  - alert: MeshProxyTelemetryDropped
    expr: |
      sum by (namespace, workload) (
        increase(meshstore_spans_dropped_total[5m]) + increase(meshstore_requests_dropped_total[5m])
      ) > 0
    labels: {severity: warning}
    annotations:
      summary: "Proxies of {{ $labels.namespace }}/{{ $labels.workload }} drop spans or access logs."
      description: "They produce more than they can send to the control plane."
# The same alerts as a TelemetryBackend receives. Any member may serve their metrics, so the target's labels are removed.
- name: meshstore
  rules:
  - record: slo:meshstore_slo_burn_rate:max
    expr: |
      max by (namespace, service, objective, window) (
        label_replace(
          label_replace(meshstore_slo_burn_rate, "service", "$1", "destination_service", "(.*)"),
          "service", "$1", "destination_service", "([^.]+)[.][^.]+[.]svc[.].*"
        )
      )
  - alert: MeshServiceFailing
    expr: max by (cluster, namespace, service, peer) (meshstore_service_failing) == 1
    for: 75s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.service }} is failing."
      description: "It is the cause of an incident. 'meshstore mesh top' names the affected services."
  - alert: MeshServiceDegraded
    expr: max by (cluster, namespace, service, peer) (meshstore_service_degraded) == 1
    for: 2m
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.service }} is degraded."
      description: "It is the cause of an incident. 'meshstore mesh top' names the affected services."
  - alert: MeshServiceWithoutEndpoints
    expr: max by (cluster, namespace, service) (meshstore_service_without_endpoints) == 1
    for: 15s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations:
      summary: "The service {{ $labels.namespace }}/{{ $labels.service }} has no endpoints."
      description: "'meshstore mesh status' says why its workloads get no requests."
  - alert: MeshSLOFastBurn
    expr: |
      max without (window) (
        (slo:meshstore_slo_burn_rate:max{window="1h"} >= 14.4 and ignoring (window) slo:meshstore_slo_burn_rate:max{window="5m"} >= 14.4)
        or
        (slo:meshstore_slo_burn_rate:max{window="6h"} >= 6 and ignoring (window) slo:meshstore_slo_burn_rate:max{window="30m"} >= 6)
      )
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations:
      summary: "The error budget of the SLO {{ $labels.namespace }}/{{ $labels.objective }} is in a fast burn."
      description: "'meshstore mesh slo' shows how much is left."
  - alert: MeshSLOSlowBurn
    expr: max without (window) (slo:meshstore_slo_burn_rate:max{window="3d"} >= 1 and ignoring (window) slo:meshstore_slo_burn_rate:max{window="6h"} >= 1)
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations:
      summary: "The error budget of the SLO {{ $labels.namespace }}/{{ $labels.objective }} is in a slow burn."
      description: "'meshstore mesh slo' shows how much is left."
  - alert: MeshRolloutRolledBack
    expr: max by (cluster, namespace, service, version) (meshstore_rollout_rolled_back) == 1
    labels: {severity: warning}
    annotations:
      summary: "The rollout of {{ $labels.namespace }}/{{ $labels.service }} to {{ $labels.version }} is rolled back."
      description: "'meshstore mesh rollout status' says why."
  - alert: MeshConfigRolledBack
    expr: max by (cluster, revision) (meshstore_config_rolled_back) == 1
    labels: {severity: info}
    annotations:
      summary: "The configuration was rolled back, in revision {{ $labels.revision }}."
      description: "'meshstore mesh history' has the author and the reason."
  - alert: MeshConfigRejected
    expr: max by (cluster) (meshstore_config_rejected) == 1
    for: 15s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations:
      summary: "Proxies reject their configuration."
      description: "'meshstore mesh status' names them, and the reason."
  - alert: MeshConfigUnreadable
    expr: max(meshstore_config_unreadable_resources) > 0
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: "Stored resources cannot be decoded, and fail closed."
      description: "'meshstore mesh status' names them."
  - alert: MeshProxyCertificateExpiring
    expr: max by (cluster) (meshstore_proxy_certificate_expiring) == 1
    for: 15s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations:
      summary: "Proxies do not renew their certificates."
      description: "'meshstore mesh status' shows the time that each has left."
  - alert: MeshCACertificateExpiring
    expr: max by (cluster) (meshstore_ca_certificate_expiring) == 1
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations:
      summary: "The certificate of the CA or of its root is expiring."
      description: "Replace it with 'meshstore identity rotate': a plugged-in CA is not rotated automatically."
  - alert: MeshSecretCertificateExpiring
    expr: max by (cluster, namespace, secret) (meshstore_secret_certificate_expiring) == 1
    labels: {severity: warning}
    annotations:
      summary: "The certificate in the Secret {{ $labels.namespace }}/{{ $labels.secret }} is expiring."
      description: "Replace it, or check its ACME issuer."
  - alert: MeshMemberDown
    expr: max by (cluster, member) (meshstore_member_down) == 1
    for: 30s
    keep_firing_for: 10s
    labels: {severity: critical}
    annotations:
      summary: "The member {{ $labels.member }} is down."
      description: "It does not respond, or has no leader."
  - alert: MeshPeerUnreachable
    expr: max by (cluster, peer) (meshstore_peer_unreachable) == 1
    for: 30s
    keep_firing_for: 10s
    labels: {severity: critical}
    annotations:
      summary: "The peer {{ $labels.peer }} is unreachable."
      description: "Its services keep their last known endpoints."
  - alert: MeshTelemetryBackendFailing
    expr: min by (backend) (meshstore_telemetry_backend_up) == 0
    for: 1m
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations:
      summary: "Deliveries to the backend {{ $labels.backend }} fail."
      description: "'meshstore mesh status' has the error."
  - alert: MeshTelemetryDropped
    expr: sum by (backend) (increase(meshstore_telemetry_backend_dropped_total[5m])) > 0
    labels: {severity: warning}
    annotations:
      summary: "Telemetry for the backend {{ $labels.backend }} is being dropped."
      description: "Its queue is full, or it rejects data."
