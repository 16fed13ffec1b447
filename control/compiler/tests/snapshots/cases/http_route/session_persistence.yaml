# A session is kept by a cookie or by a header. idleTimeout has no effect.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - matches: [{method: GET}]
    backendRefs: [{name: web, port: 80}, {name: api, port: 80}]
    sessionPersistence: {type: Cookie, absoluteTimeout: 1h, cookie: {name: cart, path: /shop, lifetimeType: Permanent}}
  - matches: [{method: PUT}]
    backendRefs: [{name: web, port: 80}]
    sessionPersistence: {type: Header, header: {name: x-session}}
  - backendRefs: [{name: web, port: 80}]
    sessionPersistence: {idleTimeout: 5m, cookieConfig: {lifetimeType: Session}, cookie: {lifetimeType: Session}}
  # The spelling of Gateway API 1.6.
  - matches: [{path: {value: /old}}]
    backendRefs: [{name: web, port: 80}]
    sessionPersistence: {sessionName: basket, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}
