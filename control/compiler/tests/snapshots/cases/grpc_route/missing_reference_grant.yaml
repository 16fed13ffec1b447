# A grant for HTTPRoutes allows no backend of a GRPCRoute, not even by its hostname.
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: routes, namespace: other}
spec:
  from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: default}]
  to: [{group: '', kind: Service}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: existing}
spec:
  parentRefs: [{name: edge}]
  hostnames: [existing.test]
  rules:
  - backendRefs: [{namespace: other, name: blog, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: missing}
spec:
  parentRefs: [{name: edge}]
  hostnames: [missing.test]
  rules:
  - backendRefs: [{namespace: other, name: missing, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: hostname}
spec:
  parentRefs: [{name: edge}]
  hostnames: [hostname.test]
  rules:
  - backendRefs: [{group: networking.istio.io, kind: Hostname, name: blog.other.svc.cluster.local, port: 80}]
