# Only a destination without a subset is split. The sum of the weights stays within 32 bits.
apiVersion: meshstore.io/v1
kind: Rollout
metadata: {name: web}
spec:
  stable: v1
  canary: v2
---
apiVersion: meshstore.io/v1
kind: RolloutState
metadata: {name: web}
spec:
  rolloutRevision: 101
  stable: v1
  canary: v2
  phase: Progressing
  weight: 10
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec:
  host: web
  subsets: [{name: old, labels: {version: v1}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - match: [{uri: {prefix: /small}}]
    route: [{destination: {host: web}, weight: 3}, {destination: {host: web, subset: old}, weight: 1}]
  - route: [{destination: {host: web}, weight: 2000000000}, {destination: {host: web, subset: old}, weight: 1}]
