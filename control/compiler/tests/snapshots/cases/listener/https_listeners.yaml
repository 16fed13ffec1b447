# Each HTTPS listener of the Gateway API serves only its own hosts.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: istio
  listeners:
  - {name: http, port: 80, protocol: HTTP}
  - {name: shop, port: 443, protocol: HTTPS, hostname: shop.test, tls: {certificateRefs: [{name: shop-tls}]}}
  - {name: blog, port: 443, protocol: HTTPS, hostname: blog.example, tls: {certificateRefs: [{name: shop-tls}]}}
  - {name: rest, port: 443, protocol: HTTPS, hostname: '*.test', tls: {certificateRefs: [{name: shop-tls}]}}
