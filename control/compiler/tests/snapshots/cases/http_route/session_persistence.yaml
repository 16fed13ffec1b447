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
    sessionPersistence: {sessionName: cart, type: Cookie, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}
  - matches: [{method: PUT}]
    backendRefs: [{name: web, port: 80}]
    sessionPersistence: {sessionName: x-session, type: Header}
  - backendRefs: [{name: web, port: 80}]
    sessionPersistence: {idleTimeout: 5m, cookieConfig: {lifetimeType: Session}}
