# A GRPCRoute keeps sessions as an HTTPRoute does.
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - matches: [{method: {service: shop.Cart}}]
    backendRefs: [{name: rpc, port: 80}]
    sessionPersistence: {sessionName: x-session, type: Header}
  - matches: [{method: {service: shop.User}}]
    backendRefs: [{name: rpc, port: 80}]
    sessionPersistence: {type: Cookie, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}
  - backendRefs: [{name: rpc, port: 80}]
    sessionPersistence: {idleTimeout: 5m, cookieConfig: {lifetimeType: Session}}
