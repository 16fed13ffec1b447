# The share of a missing backend gets status 500. So does that of a backend without a ReferenceGrant, and a rule without
# backends.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - matches: [{method: DELETE}]
  - backendRefs:
    - {name: web, port: 80, weight: 2}
    - {name: missing, port: 80}
    - {namespace: other, name: blog, port: 80}
