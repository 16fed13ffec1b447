# Sidecars split the calls of a Service. Inside the mesh, a backend in another namespace needs no ReferenceGrant.
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: rpc}
spec:
  parentRefs: [{group: '', kind: Service, name: rpc, port: 80}]
  rules:
  - backendRefs: [{name: rpc, port: 80, weight: 3}, {namespace: other, name: blog, port: 80}]
