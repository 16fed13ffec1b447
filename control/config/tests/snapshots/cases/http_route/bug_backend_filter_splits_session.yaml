# The pinned behaviour is wrong: a filter of a backend breaks session persistence.
# Each backend gets its own route, which the proxy chooses at random. The proxy looks for the session's endpoint only
# within that route. So half of the requests leave their session.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - sessionPersistence: {sessionName: cart}
    backendRefs:
    - name: web
      port: 80
      filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-backend, value: web}]}}]
    - {name: api, port: 80}
