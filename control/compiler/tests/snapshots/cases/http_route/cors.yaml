# An origin with a wildcard becomes a regular expression.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - backendRefs: [{name: web, port: 80}]
    filters:
    - type: CORS
      cors:
        allowOrigins: ['https://a.test', 'https://*.b.test']
        allowCredentials: true
        allowMethods: [GET, PUT]
        allowHeaders: [x-a]
        exposeHeaders: [x-b]
        maxAge: 60
