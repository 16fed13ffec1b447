# An HTTPS listener has its own route table. A listener whose Secret is missing gets no filter chain.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: istio
  listeners:
  - {name: http, port: 80, protocol: HTTP}
  - {name: shop, port: 443, protocol: HTTPS, hostname: shop.test, tls: {certificateRefs: [{name: shop-tls}]}}
  - {name: lost, port: 443, protocol: HTTPS, hostname: lost.test, tls: {certificateRefs: [{name: missing}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge, port: 443}]
  rules: [{backendRefs: [{name: web, port: 80}]}]
