# The version of HTTP that the backend sees shows which rule applies.
requests:
- GET as-client.test/ x-do:connection@v1 => 200 version:HTTP/1.1
- GET as-client.test/ http:2 x-do:connection@v1 => 200 version:HTTP/2.0
- 3x GET all-limits.test/ x-do:connection@v1 => 200 version:HTTP/2.0
- GET selected.test/ x-do:connection@v1 => 200 version:HTTP/2.0
- gateway GET selected.test/ x-do:connection@v1 => 200 version:HTTP/1.1
- GET selected-elsewhere.test/ x-do:connection@v1 => 200 version:HTTP/1.1
- GET of-root.test/ x-do:connection@v1 => 200 version:HTTP/2.0
- GET of-port.test/ x-do:connection@v1 => 200 version:HTTP/1.1
- GET merged.test/inherits x-do:connection@v1 => 200 version:HTTP/2.0
- GET merged.test/replaces x-do:connection@v1 => 200 version:HTTP/1.1
- GET budget.test/ x-do:once-503@v1 => 200 upstreams:v1,v1
- 40x GET warming.test/ => 200 v1|v2|v3
- gateway:7103 GET tunnel.test/ x-do:connection@v1 => 200 tunnel:far.test:8080
- gateway:7103 POST tunnel.test/ body:100000 => 200 v1
- GET passthrough.localhost/ => 200 v2
- 30x GET entries.test/ => 200 v1|v2
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: rules}
spec:
  hosts:
  - as-client.test
  - all-limits.test
  - selected.test
  - selected-elsewhere.test
  - of-root.test
  - of-port.test
  - merged.test
  - budget.test
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: as-client}
spec:
  host: as-client.test
  trafficPolicy:
    connectionPool: {http: {useClientProtocol: true, h2UpgradePolicy: UPGRADE}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: all-limits}
spec:
  host: all-limits.test
  trafficPolicy:
    connectionPool:
      tcp: {maxConnections: 1, maxConnectionDuration: 1h, idleTimeout: 0s}
      http: {h2UpgradePolicy: UPGRADE, maxConcurrentStreams: 1, http2KeepAlive: {interval: 1s, timeout: 60s}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: selected}
spec:
  host: selected.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: selected-clients}
spec:
  host: selected.test
  workloadSelector: {matchLabels: {app: client}}
  trafficPolicy:
    connectionPool: {http: {h2UpgradePolicy: UPGRADE}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: selected}
spec:
  hosts: [selected.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: selected.test}}]}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: selected-elsewhere, namespace: istio-system}
spec:
  host: selected-elsewhere.test
  workloadSelector: {matchLabels: {app: client}}
  trafficPolicy:
    connectionPool: {http: {h2UpgradePolicy: UPGRADE}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: of-root, namespace: istio-system}
spec:
  host: of-root.test
  trafficPolicy:
    connectionPool: {http: {h2UpgradePolicy: UPGRADE}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: of-port}
spec:
  host: of-port.test
  trafficPolicy:
    connectionPool: {http: {h2UpgradePolicy: UPGRADE}}
    portLevelSettings: [{port: {number: 80}, loadBalancer: {simple: RANDOM}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: merged}
spec:
  host: merged.test
  trafficPolicy:
    connectionPool: {http: {h2UpgradePolicy: UPGRADE}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: merged-later}
spec:
  host: merged.test
  subsets:
  - {name: inherits, trafficPolicy: {loadBalancer: {simple: RANDOM}}}
  - {name: replaces, trafficPolicy: {connectionPool: {tcp: {maxConnections: 9}}}}
  trafficPolicy:
    connectionPool: {}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: merged}
spec:
  hosts: [merged.test]
  http:
  - {match: [{uri: {exact: /inherits}}], route: [{destination: {host: merged.test, subset: inherits}}]}
  - {route: [{destination: {host: merged.test, subset: replaces}}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: budget}
spec:
  host: budget.test
  trafficPolicy:
    retryBudget: {percent: 0, minRetryConcurrency: 1, budgetInterval: 1s}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: budget}
spec:
  hosts: [budget.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: budget.test}}], retries: {attempts: 1, retryOn: 5xx}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: warming}
spec:
  hosts: [warming.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
  - {address: 127.0.0.1, ports: {http: {v2}}, labels: {version: v2}}
  - {address: 127.0.0.1, ports: {http: {v3}}, labels: {version: v3}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: warming}
spec:
  host: warming.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, warmup: {duration: 1h, minimumPercent: 5, aggression: 1.5}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: tunnel}
spec:
  hosts: [tunnel.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: TCP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: tunnel}
spec:
  host: tunnel.test
  trafficPolicy:
    tunnel: {targetHost: far.test, targetPort: 8080}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: tunnel-{proxy}}
spec:
  selector: {proxy: {proxy}}
  servers: [{port: {number: {port:7103}, name: tcp, protocol: TCP}, bind: 127.0.0.1, hosts: ["*"]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: tunnel-tcp}
spec:
  hosts: [tunnel.test]
  gateways: [tunnel-ours, tunnel-envoy]
  tcp: [{route: [{destination: {host: tunnel.test}}]}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: entries}
spec:
  hosts: [entries.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  workloadSelector: {labels: {app: entries}}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: labels-in-spec}
spec:
  address: 127.0.0.1
  ports: {http: {v1}}
  labels: {app: entries}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: labels-in-metadata, labels: {app: entries}}
spec:
  address: 127.0.0.1
  ports: {http: {v2}}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: address-is-a-name}
spec:
  address: localhost
  ports: {http: {v3}}
  labels: {app: entries}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: passthrough}
spec:
  hosts: [passthrough.localhost]
  resolution: STATIC
  ports: [{number: 80, targetPort: {v2}, name: http, protocol: HTTP}]
  endpoints: [{address: 127.0.0.1, ports: {http: {v1}}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: passthrough}
spec: {host: passthrough.localhost, trafficPolicy: {loadBalancer: {simple: PASSTHROUGH}}}
