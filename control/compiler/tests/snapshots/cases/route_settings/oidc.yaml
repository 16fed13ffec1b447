# A login carries the settings of its OIDC client, and both secrets.
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData:
  client-secret: secret-of-the-client
  cookie-secret: secret-of-the-cookies-with-32-bytes
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - backendRefs: [{name: web, port: 80}]
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: login}
spec:
  targetRefs: [{kind: HTTPRoute, name: shop}]
  forwardIdToken: true
  oidc:
    issuer: https://login.test
    clientId: shop
    secretName: login
    sessionLifetime: 168h
    cookieDomain: shop.test
    jwtAudiences: [scripts]
    scopes: [groups]
    authorizationParameters: {prompt: consent}
    caBundle: $CERTIFICATE
