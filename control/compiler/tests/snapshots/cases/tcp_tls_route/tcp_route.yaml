# A TCPRoute splits the connections of a listener by weight.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: istio
  listeners: [{name: http, port: 80, protocol: HTTP}, {name: db, port: 5432, protocol: TCP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: db}
spec:
  parentRefs:
  - {group: gateway.networking.k8s.io, kind: Gateway, namespace: default, name: edge, sectionName: db, port: 5432}
  rules:
  - name: all
    backendRefs: [{group: '', kind: Service, name: db, port: 5432, weight: 3}, {name: api, port: 80}]
