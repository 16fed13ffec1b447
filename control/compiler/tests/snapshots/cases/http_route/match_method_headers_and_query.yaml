# A match on the method precedes one on headers, which precedes one on the query.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - backendRefs: [{name: web, port: 80}]
    matches:
    - queryParams: [{type: Exact, name: a, value: one}, {type: RegularExpression, name: b, value: '[0-9]+'}]
    - headers: [{type: Exact, name: X-A, value: one}, {type: RegularExpression, name: x-b, value: '[0-9]+'}]
    - method: POST
