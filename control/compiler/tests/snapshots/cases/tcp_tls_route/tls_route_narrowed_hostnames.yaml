# The route with the listener's exact hostname wins over an older route with a wildcard.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: istio
  listeners: [{name: tls, port: 443, protocol: TLS, hostname: db.test, tls: {mode: Passthrough}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: a-wide}
spec:
  parentRefs: [{name: edge}]
  hostnames: ['*.test']
  rules: [{backendRefs: [{name: web, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: b-exact}
spec:
  parentRefs: [{name: edge}]
  hostnames: [db.test]
  rules: [{backendRefs: [{name: db, port: 5432}]}]
