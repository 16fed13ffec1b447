# The checks' headers select the backends' responses. In gRPC health checks, only v2 reports SERVING.
ready:
- 30x GET check-status.test/ready => 200 v2|v3
- GET check-near.test/ready => 200 v2
requests:
- 30x GET check-status.test/ => 200 v2|v3
- 8x GET check-listed.test/ => 200 v3
- 8x GET check-reset.test/ => 200 v1
- GET check-none.test/ => 503 upstreams:none
- 50x GET check-other-port.test/ => 200 v1|v2|v3
- 8x GET check-http2.test/ => 200 v3
- 8x GET check-grpc.test/ => 200 v2
- 8x GET check-connect.test/ => 200 v1
- 8x gateway:7102 GET check-connect.test/ => 200 v1
- 8x GET check-text.test/ => 200 v2
- 8x GET check-near.test/ => 200 v2
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: checked}
spec:
  hosts:
  - check-status.test
  - check-listed.test
  - check-reset.test
  - check-none.test
  - check-other-port.test
  - check-text.test
  - check-near.test
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
  - {address: 127.0.0.1, ports: {http: {v2}}, labels: {version: v2}}
  - {address: 127.0.0.1, ports: {http: {v3}}, labels: {version: v3}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: checked-http2}
spec:
  hosts: [check-http2.test, check-grpc.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: GRPC}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
  - {address: 127.0.0.1, ports: {http: {v2}}, labels: {version: v2}}
  - {address: 127.0.0.1, ports: {http: {v3}}, labels: {version: v3}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: checked-closed}
spec:
  hosts: [check-connect.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 127.0.0.1, ports: {http: {v1}}, labels: {version: v1}}
  - {address: 127.0.0.1, ports: {http: 1}}
---
apiVersion: meshstore.io/v1
kind: HealthCheck
metadata: {name: check-status}
spec:
  host: check-status.test
  timeout: 20s
  http: {path: /, headers: {x-do: "500@v1,202@v2", x-load: 100%}}
---
apiVersion: meshstore.io/v1
kind: HealthCheck
metadata: {name: check-listed}
spec:
  host: check-listed.test
  timeout: 20s
  http: {path: /, headers: {x-do: 401@v3}, expectedStatuses: [401]}
---
apiVersion: meshstore.io/v1
kind: HealthCheck
metadata: {name: check-reset}
spec:
  host: check-reset.test
  timeout: 20s
  http: {path: /, headers: {x-do: "close@v2,close@v3"}}
---
apiVersion: meshstore.io/v1
kind: HealthCheck
metadata: {name: check-none}
spec:
  host: check-none.test
  timeout: 20s
  http: {path: /, expectedStatuses: [204]}
---
apiVersion: meshstore.io/v1
kind: HealthCheck
metadata: {name: check-other-port}
spec:
  host: check-other-port.test
  timeout: 20s
  ports: [81]
  http: {path: /, expectedStatuses: [204]}
---
apiVersion: meshstore.io/v1
kind: HealthCheck
metadata: {name: check-http2}
spec:
  host: check-http2.test
  timeout: 20s
  http: {path: /, headers: {x-do: "503@v1,302@v2"}}
---
apiVersion: meshstore.io/v1
kind: HealthCheck
metadata: {name: check-grpc}
spec:
  host: check-grpc.test
  timeout: 20s
  grpc: {service: shop.Orders}
---
apiVersion: meshstore.io/v1
kind: HealthCheck
metadata: {name: check-connect}
spec:
  host: check-connect.test
  timeout: 20s
  tcp: {}
---
apiVersion: meshstore.io/v1
kind: HealthCheck
metadata: {name: check-text}
spec:
  host: check-text.test
  timeout: 20s
  tcp: {send: "GET / HTTP/1.0\r\n\r\n", expect: "backend: v2"}
---
apiVersion: meshstore.io/v1
kind: HealthCheck
metadata: {name: check-near}
spec:
  host: check-near.test
  timeout: 20s
  http: {path: /, headers: {x-do: 500@v3}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: check-near}
spec:
  host: check-near.test
  trafficPolicy:
    loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: {failoverPriority: [version=v2]}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: check-connect}
spec:
  hosts: [check-connect.test]
  gateways: [mesh, edge-ours, edge-envoy]
  http: [{route: [{destination: {host: check-connect.test}}], retries: {attempts: 0}}]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: check-connect-{proxy}}
spec:
  selector: {proxy: {proxy}}
  servers: [{port: {number: {port:7102}, name: tcp, protocol: TCP}, bind: 127.0.0.1, hosts: ["*"]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: check-connect-tcp}
spec:
  hosts: [check-connect.test]
  gateways: [check-connect-ours, check-connect-envoy]
  tcp: [{route: [{destination: {host: check-connect.test}}]}]
