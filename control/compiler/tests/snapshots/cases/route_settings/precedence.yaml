# Of several limits for a route, one with a sectionName wins, and then the oldest.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - {name: upload, match: [{uri: {prefix: /upload}}], route: [{destination: {host: web}}]}
  - {name: rest, route: [{destination: {host: web}}]}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: older}
spec:
  targetRefs: [{kind: VirtualService, name: shop}]
  maxRequestBodyBytes: 1000
  requestBuffering: true
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: newer}
spec:
  targetRefs: [{kind: VirtualService, name: shop}]
  maxRequestBodyBytes: 2000
  idleTimeout: 20s
  sessionPersistence: {idleTimeout: 5m, cookieConfig: {lifetimeType: Session}}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: upload}
spec:
  targetRefs: [{kind: VirtualService, name: shop, sectionName: upload}]
  maxRequestBodyBytes: 3000
  requestBuffering: false
  idleTimeout: 0s
  sessionPersistence: {sessionName: x-upload, type: Header}
