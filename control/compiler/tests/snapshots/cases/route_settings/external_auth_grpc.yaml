# A GRPCRoute gets a gRPC authorization service of another namespace, by a ReferenceGrant.
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: settings, namespace: other}
spec:
  from: [{group: meshstore.io, kind: RouteSettings, namespace: default}]
  to: [{group: '', kind: Service}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - backendRefs: [{name: rpc, port: 80}]
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: auth}
spec:
  targetRefs: [{kind: GRPCRoute, name: shop}]
  externalAuth: {protocol: GRPC, backendRef: {namespace: other, name: blog, port: 80}, grpc: {allowedHeaders: [x-a]}}
