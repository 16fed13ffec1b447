# A UDP port and a TCP port have the same number. Envoy has no weights for UDP, so it lacks the listener `split`.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: istio
  listeners:
  - {name: http, port: 80, protocol: HTTP}
  - {name: udp, port: 80, protocol: UDP}
  - {name: split, port: 53, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: dns}
spec:
  selector: {app: dns}
  ports: [{name: tcp, port: 53, targetPort: 1053}, {name: udp, port: 53, targetPort: 2053, protocol: UDP}]
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: dns}
spec: {address: 10.0.9.1, labels: {app: dns}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: dns}
spec:
  parentRefs: [{group: gateway.networking.k8s.io, kind: Gateway, namespace: default, name: edge, port: 80}]
  rules: [{name: all, backendRefs: [{group: '', kind: Service, namespace: default, name: dns, port: 53}]}]
---
# The Service `db` has no UDP port, so its share is dropped.
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: split}
spec:
  parentRefs: [{name: edge, sectionName: split}]
  rules: [{backendRefs: [{name: dns, port: 53, weight: 3}, {name: db, port: 5432}]}]
---
# The idle timeout also applies to UDP sessions.
apiVersion: meshstore.io/v1
kind: ProxySettings
metadata: {name: edge}
spec:
  selector: {matchLabels: {istio: edge}}
  connection: {idleTimeout: 10m}
