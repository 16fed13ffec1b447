# With the field retry, backendRequest limits each try. Without that field, it limits the whole request.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - matches: [{method: GET}]
    backendRefs: [{name: web, port: 80}]
    timeouts: {request: 10s, backendRequest: 2s}
    retry: {codes: [502, 503], attempts: 3, backoff: 100ms}
  - matches: [{method: PUT}]
    backendRefs: [{name: web, port: 80}]
    timeouts: {request: 10s, backendRequest: 2s}
  - backendRefs: [{name: web, port: 80}]
    retry: {attempts: 0}
  # The number of retries is limited, with a warning.
  - matches: [{method: DELETE}]
    backendRefs: [{name: web, port: 80}]
    retry: {attempts: 100}
