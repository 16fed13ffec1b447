# Alerting rules for Prometheus 2.42 or later. They need the targets of /v1/prometheus/targets: see docs/tasks/alerts.md.
groups:
# These read the metrics of each process, so they work while the control plane does not.
# Keep them also if a TelemetryBackend receives the others.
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
      description: "It accepts no changes, and issues no certificates."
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
# The problems that the control plane lists. Any member may serve them, so the target's labels are removed.
# This group is generated from control/observe/src/problems/kinds.rs.
- name: meshstore
  rules:
  - record: problem:meshstore_problem:max
    expr: max by (problem, cluster, namespace, service, peer, gateway, host, member, alarm, secret, backend, objective, version, revision, rule, resource) (meshstore_problem)
  - alert: MeshKubernetesWatchesStale
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshKubernetesWatchesStale"}) == 1
    for: 30s
    keep_firing_for: 10s
    labels: {severity: critical}
    annotations: {summary: "For 15 seconds, a member has not reached the Kubernetes API server, or has not been able to watch a kind.", description: "Check the API server, the servers' RBAC, and the network policies of that pod. The mesh misses changes unless another member syncs."}
  - alert: MeshGatewayWithoutProxy
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshGatewayWithoutProxy"}) == 1
    for: 30s
    keep_firing_for: 10s
    labels: {severity: critical}
    annotations: {summary: "No connected proxy serves a Gateway.", description: "Start a gateway proxy with the labels that the Gateway selects, or delete the Gateway."}
  - alert: MeshGatewayListenerDown
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshGatewayListenerDown"}) == 1
    for: 60s
    keep_firing_for: 10s
    labels: {severity: critical}
    annotations: {summary: "A listener of a Gateway accepts no connections, for example because its Secret is missing.", description: "'meshstore mesh analyze' names the field. For an ACME certificate, see 'meshstore mesh get acmecertificates'."}
  - alert: MeshSecretCertificateExpired
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshSecretCertificateExpired"}) == 1
    for: 0s
    keep_firing_for: 0s
    labels: {severity: critical}
    annotations: {summary: "A certificate of the chain in a Secret has expired.", description: "Apply the Secret with a new certificate, or check its ACME issuer."}
  - alert: MeshTrafficStopped
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshTrafficStopped"}) == 1
    for: 60s
    keep_firing_for: 10s
    labels: {severity: critical}
    annotations: {summary: "Clients outside the mesh have called a gateway or service steadily for a quarter of an hour, but not in the last minute. It ends after an hour.", description: "Check the DNS records, load balancers and firewalls between the clients and the mesh."}
  - alert: MeshHostUnhealthy
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshHostUnhealthy"}) == 1
    for: 75s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations: {summary: "The network of a host is slow, or several services are unhealthy only on that host.", description: "Check the host for packet loss and overload. Move its traffic away with 'meshstore host drain', or 'kubectl drain' for a node."}
  - alert: MeshServiceWithoutEndpoints
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshServiceWithoutEndpoints"}) == 1
    for: 15s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations: {summary: "A service is called but has no endpoints, or all its proxies are disconnected.", description: "Start an instance. 'meshstore mesh status' says why a running one gets no requests."}
  - alert: MeshProviderFailing
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshProviderFailing"}) == 1
    for: 75s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations: {summary: "Proxies reject calls, because an authorizer, an identity provider, a rate limit service or a script fails.", description: "Check that provider, and its address and CA in the resource that the problem names."}
  - alert: MeshServiceFailing
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshServiceFailing"}) == 1
    for: 75s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations: {summary: "A service is the cause of an incident, and more than 10 % of its requests fail, hang or are denied.", description: "See the calls with 'meshstore mesh requests --failed', and recent changes with 'meshstore mesh history'."}
  - alert: MeshMemberDown
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshMemberDown"}) == 1
    for: 30s
    keep_firing_for: 10s
    labels: {severity: critical}
    annotations: {summary: "A member of the Raft group does not respond, or has no leader.", description: "Start it, and check its ports 2380 and 15012. If it is lost, run 'meshstore cluster replace' with its name."}
  - alert: MeshStoreAlarm
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshStoreAlarm"}) == 1
    for: 0s
    keep_firing_for: 10s
    labels: {severity: critical}
    annotations: {summary: "The store has the alarm NOSPACE or CORRUPT.", description: "'meshstore cluster members' shows each member, and docs/operations/storage.md says how to recover."}
  - alert: MeshStoreDataLost
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshStoreDataLost"}) == 1
    for: 0s
    keep_firing_for: 0s
    labels: {severity: critical}
    annotations: {summary: "The mesh was rebuilt after the loss of all volumes, without the keys of applications. The store refuses their calls.", description: "Restore a backup, or run 'meshstore store accept-loss' in a server's pod. See docs/operations/kubernetes.md."}
  - alert: MeshDiskNearlyFull
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshDiskNearlyFull"}) == 1
    for: 0s
    keep_firing_for: 10s
    labels: {severity: critical}
    annotations: {summary: "Only the reserve is left on the disk of a member.", description: "Free space on that disk. The member stops once its reserve is used up."}
  - alert: MeshSLOFastBurn
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshSLOFastBurn"}) == 1
    for: 0s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations: {summary: "An SLO is in a fast burn.", description: "'meshstore mesh slo' shows the burn rates, and 'meshstore mesh requests' the bad requests."}
  - alert: MeshConfigUnreadable
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshConfigUnreadable"}) == 1
    for: 15s
    keep_firing_for: 0s
    labels: {severity: critical}
    annotations: {summary: "A stored resource cannot be decoded.", description: "Apply each such resource again, or delete it."}
  - alert: MeshProtectionNotEnforced
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshProtectionNotEnforced"}) == 1
    for: 15s
    keep_firing_for: 0s
    labels: {severity: critical}
    annotations: {summary: "A stored resource may be meant to guard access, but the mesh does not enforce it, and cannot tell what to close.", description: "Correct, replace or delete that resource. 'meshstore mesh analyze' shows more."}
  - alert: MeshProxyCertificateExpiring
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshProxyCertificateExpiring"}) == 1
    for: 15s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations: {summary: "Proxies have not renewed an expiring certificate. Envoys are not checked.", description: "Read the log of such a proxy, and run 'meshstore doctor' on its host."}
  - alert: MeshCACertificateExpiring
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshCACertificateExpiring"}) == 1
    for: 0s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations: {summary: "The certificate of the active CA or its root is expiring.", description: "Replace it with 'meshstore identity rotate', or fix its automatic renewal."}
  - alert: MeshBackupTooOld
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshBackupTooOld"}) == 1
    for: 60s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations: {summary: "The newest scheduled backup is older than two intervals.", description: "Check the bucket, its credentials and the passphrase file. Meanwhile, run 'meshstore backup'."}
  - alert: MeshPeerUnreachable
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshPeerUnreachable"}) == 1
    for: 30s
    keep_firing_for: 10s
    labels: {severity: critical}
    annotations: {summary: "The peering stream to a federated cluster is down.", description: "Check that cluster, and the network path to its control plane port."}
  - alert: MeshStateDamaged
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshStateDamaged"}) == 1
    for: 0s
    keep_firing_for: 10s
    labels: {severity: warning}
    annotations: {summary: "A member has repaired its damaged state, or the states of members differ and no majority decides.", description: "Check the disk and the memory of that member. docs/operations/storage.md says how to clear the alert."}
  - alert: MeshCARenewalFailing
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshCARenewalFailing"}) == 1
    for: 30s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "The automatic renewal of the plugged-in CA is due, and its last attempt has failed.", description: "Check the issuer or the command. The server keeps trying, and 'meshstore identity rotate --status' shows the time left."}
  - alert: MeshBackupFailing
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshBackupFailing"}) == 1
    for: 300s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "The last attempt of a scheduled backup has failed.", description: "Check the bucket, its credentials and the passphrase file. The server keeps trying."}
  - alert: MeshServiceDegraded
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshServiceDegraded"}) == 1
    for: 120s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "A service is the cause of an incident, and is slow, has fewer errors, or responds with 4xx far more often than usual.", description: "See the calls with 'meshstore mesh requests', and recent changes with 'meshstore mesh history'."}
  - alert: MeshHandshakesFailing
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshHandshakesFailing"}) == 1
    for: 120s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "Most TLS handshakes of a gateway fail, and at least 10 in a minute.", description: "Check the names, the chain and the dates of its certificate, and whether it requires client certificates."}
  - alert: MeshProxyDisconnected
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshProxyDisconnected"}) == 1
    for: 120s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "Proxies of a host have vanished without stopping, and nothing has replaced them. It ends after ten minutes.", description: "Restart them, or check that their host reaches the servers with 'meshstore doctor'."}
  - alert: MeshPodUnprotected
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshPodUnprotected"}) == 1
    for: 60s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations: {summary: "Pods have the label of node mode, but no proxy. They cannot start, or they accept plaintext and enforce no policy.", description: "Check that their nodes have a node agent, and read their condition meshstore.io/InMesh. The value none of the label exempts a pod."}
  - alert: MeshProxyUnhealthy
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshProxyUnhealthy"}) == 1
    for: 300s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "Proxies report a problem, such as a port in use or a failing health check. A sidecar has a minute to start.", description: "'meshstore mesh status' shows each proxy, and docs/troubleshooting/proxies.md explains the messages."}
  - alert: MeshEndpointUnhealthy
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshEndpointUnhealthy"}) == 1
    for: 300s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "Callers cannot reach an endpoint of a service, or have ejected it.", description: "Check that instance, and that the firewall lets its callers reach its address."}
  - alert: MeshConfigRejected
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshConfigRejected"}) == 1
    for: 15s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "Proxies reject (NACK) their configuration.", description: "Correct the resource, or undo the change with 'meshstore mesh rollback'."}
  - alert: MeshRouteClosed
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshRouteClosed"}) == 1
    for: 120s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "A route is closed, because a reference is missing or a setting cannot be enforced.", description: "Correct the field that the problem names. 'meshstore mesh analyze' shows more."}
  - alert: MeshIstioResourceRejected
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshIstioResourceRejected"}) == 1
    for: 120s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "The mesh cannot apply a resource in a namespace of Istio. Its own callers do not follow that resource.", description: "Replace what the mesh does not support, before the namespace or its callers move. 'meshstore mesh analyze' shows more."}
  - alert: MeshProtectionWithoutTarget
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshProtectionWithoutTarget"}) == 1
    for: 120s
    keep_firing_for: 30s
    labels: {severity: critical}
    annotations: {summary: "None of the targets of a policy or of a protecting RouteSettings exists.", description: "If the target was renamed, it is unprotected now: correct targetRefs. Otherwise delete the resource."}
  - alert: MeshSecretCertificateExpiring
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshSecretCertificateExpiring"}) == 1
    for: 0s
    keep_firing_for: 0s
    labels: {severity: warning}
    annotations: {summary: "A certificate of the chain in a Secret is expiring.", description: "Apply the Secret with a new certificate, or check its ACME issuer."}
  - alert: MeshSLOSlowBurn
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshSLOSlowBurn"}) == 1
    for: 0s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "An SLO is in a slow burn.", description: "'meshstore mesh slo' shows the burn rates, and 'meshstore mesh requests' the bad requests."}
  - alert: MeshRolloutRolledBack
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshRolloutRolledBack"}) == 1
    for: 0s
    keep_firing_for: 0s
    labels: {severity: warning}
    annotations: {summary: "A rollout is rolled back.", description: "Fix the new version and run 'meshstore mesh rollout retry', or delete the Rollout."}
  - alert: MeshStoreNearlyFull
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshStoreNearlyFull"}) == 1
    for: 300s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "The database of a member has used 80 % of its quota.", description: "Compact the store, or raise --quota-backend-bytes. See docs/operations/storage.md."}
  - alert: MeshTaskDown
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshTaskDown"}) == 1
    for: 30s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "A task of a member has crashed, and is not running again.", description: "Read the log of that member, and report the bug with 'meshstore doctor --bundle'."}
  - alert: MeshCallerShed
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshCallerShed"}) == 1
    for: 60s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "In the last five minutes, a member has refused or ended calls, because their caller was at its budget.", description: "Check why that caller makes so many calls at once, or does not read. Otherwise raise --limit caller-bytes-max or caller-calls-max."}
  - alert: MeshPeerUnhealthy
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshPeerUnhealthy"}) == 1
    for: 120s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "A federated cluster has another problem, such as an unreachable east-west gateway.", description: "'meshstore federation status' shows its state and its gateways."}
  - alert: MeshTelemetryBackendFailing
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshTelemetryBackendFailing"}) == 1
    for: 60s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "Deliveries to a telemetry backend or to a receiver of alerts fail.", description: "Check the backend, and the address and credentials in its resource."}
  - alert: MeshTelemetryDropped
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshTelemetryDropped"}) == 1
    for: 0s
    keep_firing_for: 240s
    labels: {severity: warning}
    annotations: {summary: "In the last minute, the queue of a backend has overflowed, or the backend has rejected data.", description: "Check the backend, or lower the sampling rate."}
  - alert: MeshTooManyAlerts
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshTooManyAlerts"}) == 1
    for: 0s
    keep_firing_for: 30s
    labels: {severity: warning}
    annotations: {summary: "There are more than 50 problems of one kind. The others are not listed or sent.", description: "Look for what the listed ones have in common."}
  - alert: MeshConfigRolledBack
    expr: max without (problem) (problem:meshstore_problem:max{problem="MeshConfigRolledBack"}) == 1
    for: 0s
    keep_firing_for: 0s
    labels: {severity: info}
    annotations: {summary: "A user has rolled the configuration back in the last ten minutes.", description: "Make the same change in your manifests, so that the next apply does not undo it."}
