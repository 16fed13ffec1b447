# The backends v1, v2 and v3 are subsets of echo.test. Each responds with its name in the header `backend`.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: echo}
spec:
  hosts: [echo.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
  - {address: 127.0.0.1, ports: {http: {v2}}, labels: {version: v2}}
  - {address: 127.0.0.1, ports: {http: {v3}}, labels: {version: v3}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: echo}
spec:
  host: echo.test
  subsets:
  - {name: v1, labels: {version: v1}}
  - {name: v2, labels: {version: v2}}
  - {name: v3, labels: {version: v3}}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge-{proxy}}
spec:
  selector: {proxy: {proxy}}
  servers:
  - {port: {number: {port:80}, name: http, protocol: HTTP}, bind: 127.0.0.1, hosts: ["*"]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: ready}
spec:
  hosts: [ready.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: echo.test, subset: v1}}]}]
---
# The Gateway API has no subsets, so each backend is also a Service.
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: backends}
spec: {address: 127.0.0.1, labels: {app: backends}, ports: {v1: {v1}, v2: {v2}, v3: {v3}, secure: {secure}}}
---
apiVersion: v1
kind: Service
metadata: {name: v1}
spec: {selector: {app: backends}, ports: [{name: http, port: 80, targetPort: v1}, {name: grpc, port: 90, targetPort: v1}]}
---
apiVersion: v1
kind: Service
metadata: {name: v2}
spec: {selector: {app: backends}, ports: [{name: http, port: 80, targetPort: v2}, {name: grpc, port: 90, targetPort: v2}]}
---
apiVersion: v1
kind: Service
metadata: {name: v3}
spec: {selector: {app: backends}, ports: [{name: http, port: 80, targetPort: v3}, {name: grpc, port: 90, targetPort: v3}]}
