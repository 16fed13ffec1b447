# The sidecars are in eu/a, and the gateways in za/a. The backend v1 is in eu/a, v2 in eu/b, and v3 in us/a.
ready:
- GET next-zone.test/eject x-do:500@v1 => 200 v2
- GET next-region.test/eject x-do:500@v1,500@v2 => 200 v3
- 12x GET distribute-left.test/eject x-do:500@v1 => 200 v3
requests:
- 8x GET near.test/ => 200 v1
- 40x gateway GET near.test/ => 200 v1|v2|v3
- 8x GET next-zone.test/ => 200 v2
- 8x GET next-region.test/ => 200 v3
- 8x gateway GET next-region.test/ => 200 v3
- 40x GET no-detection.test/ => 200 v1|v2|v3
- 40x GET turned-off.test/ => 200 v1|v2|v3
- 8x GET same-label.test/ => 200 v1
- 8x GET given-label.test/ => 200 v3
- 30x GET same-region.test/ => 200 v1|v2
- 30x GET distribute.test/ => 200 v2|v3
- 40x gateway GET distribute.test/ => 200 v1|v2|v3
- 8x GET distribute-left.test/ => 200 v3
- GET distribute-nowhere.test/ => 503
- 4x GET distribute-by-hash.test/ x-user:alice => 200
- 4x GET distribute-by-hash.test/ x-user:bob => 200
---
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: {name: sidecars}
spec:
  template: {labels: {app: client}, locality: eu/a}
---
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: {name: gateway-{proxy}}
spec:
  template: {labels: {proxy: {proxy}}, locality: za/a}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: localities}
spec:
  hosts:
  - near.test
  - next-zone.test
  - next-region.test
  - no-detection.test
  - turned-off.test
  - same-label.test
  - given-label.test
  - same-region.test
  - distribute.test
  - distribute-left.test
  - distribute-nowhere.test
  - distribute-by-hash.test
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}, locality: eu/a}
  - {address: 127.0.0.1, ports: {http: {v2}}, labels: {version: v2}, locality: eu/b}
  - {address: 127.0.0.1, ports: {http: {v3}}, labels: {version: v3}, locality: us/a, network: west}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: near}
spec:
  host: near.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN}
    outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: next-zone}
spec:
  host: next-zone.test
  trafficPolicy:
    outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: next-region}
spec:
  host: next-region.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: {failover: [{from: za, to: us}]}}
    outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: no-detection}
spec:
  host: no-detection.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: {enabled: true}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: turned-off}
spec:
  host: turned-off.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: {enabled: false}}
    outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: same-label}
spec:
  host: same-label.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: {failoverPriority: [version]}}
    outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: given-label}
spec:
  host: given-label.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: {failoverPriority: [topology.istio.io/network=west, version]}}
    outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: same-region}
spec:
  host: same-region.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: {failoverPriority: [topology.kubernetes.io/region]}}
    outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: distribute}
spec:
  host: distribute.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: {distribute: [{from: eu/*, to: {eu/b/*: 50, us/*: 50}}]}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: distribute-left}
spec:
  host: distribute-left.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: {distribute: [{from: eu/*, to: {eu/a: 99, us: 1}}]}}
    outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 1h, maxEjectionPercent: 100}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: distribute-nowhere}
spec:
  host: distribute-nowhere.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: {distribute: [{from: "*", to: {asia: 100}}]}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: distribute-by-hash}
spec:
  host: distribute-by-hash.test
  trafficPolicy:
    loadBalancer:
      consistentHash: {httpHeaderName: x-user}
      localityLbSetting: {distribute: [{from: eu, to: {eu: 70, us: 30}}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: near}
spec:
  hosts: [near.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: near.test}}]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: next-region}
spec:
  hosts: [next-region.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: next-region.test}}]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: distribute}
spec:
  hosts: [distribute.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: distribute.test}}]}]
