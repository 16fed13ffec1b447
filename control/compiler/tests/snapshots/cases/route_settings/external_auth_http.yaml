# A VirtualService gets an HTTP authorization service, and a redirect to the login page.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - route: [{destination: {host: web}}]
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: auth}
spec:
  targetRefs: [{kind: VirtualService, name: shop}]
  signInUrl: https://login.test/start
  externalAuth:
    protocol: HTTP
    backendRef: {group: '', kind: Service, name: api, port: 80}
    http: {path: /check, allowedHeaders: [cookie], allowedResponseHeaders: [x-user]}
    forwardBody: {maxSize: 1024}
