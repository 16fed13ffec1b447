# A gateway keeps the client's version of HTTP for an undeclared port that a GRPCRoute of its namespace calls.
# The port 81 has only another namespace's route, and stays at HTTP/1.1.
apiVersion: v1
kind: Service
metadata: {name: plain}
spec:
  ports: [{name: a, port: 80}, {name: b, port: 81}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  rules: [{backendRefs: [{name: plain, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: foreign, namespace: other}
spec:
  parentRefs: [{name: edge, namespace: default}]
  rules: [{backendRefs: [{name: plain, namespace: default, port: 81}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: pages}
spec:
  parentRefs: [{name: edge}]
  hostnames: [pages.test]
  rules: [{backendRefs: [{name: plain, port: 81}]}]
