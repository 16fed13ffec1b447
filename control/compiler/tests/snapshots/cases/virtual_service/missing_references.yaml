# A missing host, subset, port or gateway is reported, but does not reject the resource.
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec:
  host: web
  subsets: [{name: v1, labels: {version: v1}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge, istio-egde]
  http:
  - {match: [{gateways: [mesh]}], route: [{destination: {host: web}}]}
  - route:
    - {weight: 1, destination: {host: webb}}
    - {weight: 1, destination: {host: web.default}}
    - {weight: 1, destination: {host: web, subset: v11}}
    - {weight: 1, destination: {host: api, subset: v1}}
    - {weight: 1, destination: {host: web, port: {number: 81}}}
