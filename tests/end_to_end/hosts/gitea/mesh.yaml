apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 8443, name: https, protocol: HTTPS}
    hosts: ["*"]
    tls: {mode: SIMPLE, credentialName: web}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: gitea}
spec:
  hosts: ["*"]
  gateways: [edge]
  http:
  - {name: api, match: [{uri: {prefix: /api/v1/}}], route: [{destination: {host: gitea}}]}
  - {name: pages, route: [{destination: {host: gitea}}]}
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: search}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  rules: [{to: [{operation: {paths: [/api/v1/users/search]}}]}]
  requests: 5
  per: minute
---
apiVersion: v1
kind: Secret
metadata: {name: web}
type: kubernetes.io/tls
stringData:
  tls.crt: $web.pem
  tls.key: $web.key
---
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {client-secret: secret-of-gitea, cookie-secret: gitea-0123456789abcdef0123456789abcdef}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: login}
spec:
  targetRefs: [{kind: VirtualService, name: gitea, sectionName: pages}]
  oidc:
    issuer: https://10.0.0.9:9443
    clientId: gitea
    secretName: login
    scopes: [email]
    caBundle: $ca.pem
