# A service and a method are matched as a path. The most specific match comes first.
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: shop}
spec:
  parentRefs:
  - {group: gateway.networking.k8s.io, kind: Gateway, namespace: default, name: edge, sectionName: http, port: 80}
  hostnames: [shop.test]
  rules:
  - name: cart
    backendRefs: [{name: rpc, port: 80}]
    matches:
    - headers: [{type: Exact, name: x-a, value: one}, {type: RegularExpression, name: x-b, value: '[0-9]+'}]
    - method: {method: Get}
    - method: {service: shop.Cart}
    - method: {type: Exact, service: shop.Cart, method: Add}
    - method: {type: RegularExpression, service: 'shop\..*', method: List.*}
