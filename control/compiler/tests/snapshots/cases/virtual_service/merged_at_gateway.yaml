# A gateway merges the VirtualServices of a host. A route that matches everything comes last.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - {name: everything, route: [{destination: {host: web}}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: newer}
spec:
  hosts: [shop.test, '*.shop.test']
  gateways: [default/istio-edge]
  http: [{name: api, match: [{uri: {prefix: /api}}], route: [{destination: {host: api}}]}]
