# Calls to an unknown Service, port or kind get status 503, which a gRPC client reads as UNAVAILABLE.
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: service}
spec:
  parentRefs: [{name: edge}]
  hostnames: [service.test]
  rules:
  - backendRefs: [{name: missing, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: port}
spec:
  parentRefs: [{name: edge}]
  hostnames: [port.test]
  rules:
  - backendRefs: [{name: rpc, port: 82}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: kind}
spec:
  parentRefs: [{name: edge}]
  hostnames: [kind.test]
  rules:
  - backendRefs: [{kind: Bucket, name: rpc}]
