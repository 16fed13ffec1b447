# httpbin requires a JWT. Every user may read, and the group `editors` may also write. The first resource alone would
# only reject invalid tokens, not missing ones.
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata:
  name: httpbin
spec:
  selector:
    matchLabels: {app: httpbin}
  jwtRules:
  - issuer: https://login.example.com
    jwksUri: https://login.example.com/keys
    audiences: [httpbin]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: httpbin
spec:
  selector:
    matchLabels: {app: httpbin}
  rules:
  - from:
    - source: {requestPrincipals: ["https://login.example.com/*"]}
    to:
    - operation: {methods: [GET, HEAD]}
  - when:
    - key: request.auth.claims[groups]
      values: [editors]
