# Mirroring has three spellings. The default is to mirror all requests.
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec:
  host: web
  subsets: [{name: v2, labels: {version: v2}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - match: [{uri: {prefix: /a}}]
    route: [{destination: {host: api}}]
    mirror: {host: web, subset: v2, port: {number: 80}}
    mirrorPercentage: {value: 2.5}
  - {match: [{uri: {prefix: /b}}], route: [{destination: {host: api}}], mirror: {host: web}, mirrorPercent: 30}
  - route: [{destination: {host: api}}]
    mirrors:
    - {destination: {host: web, subset: v2, port: {number: 80}}, percentage: {value: 50}}
    - {destination: {host: rpc}}
