# Hosts by wildcard, by address and by ExternalName. With REGISTRY_ONLY, no request succeeds by accident.
alone: true
ready:
- GET plain.localhost/ => 200 v1
- GET outside/ => 200 v2
requests:
- GET plain.localhost/without-resolution => 200 v1
- GET a.none.localhost:{v2}/ => 200 v2
- GET a.none.localhost:{v3}/other-port => 502
- GET a.none.localhost/no-port => 502
- GET a.b.dynamic.localhost:{v3}/ => 200 v3
- GET dynamic.localhost:{v3}/ => 502
- request: GET inner/ connect:a.dynamic.localhost:{v3} => 200 v3
  difference: Envoy does not parse HTTP inside a tunnel, so it adds no headers.
- gateway GET a.dynamic.localhost:{v3}/ => 200 v3
- request: GET secure.tls.localhost:{secure}/sidecar-originates-tls => 200 secure
  difference: Envoy also checks the fixed name of the cluster, so it needs a wildcard certificate or subjectAltNames.
- GET other.tls.localhost:{secure}/not-its-certificate => 503
- GET a.wild.test/ => 200 v1 >host:a.wild.test
- GET a.wild.test:8080/ => 200 v1
- GET routed.wild.test:8080/ => 200 v2
- request: GET inner/ connect:routed.wild.test:8080 => 200 v2
  difference: Envoy applies no HTTP routes inside a tunnel.
- GET 192.0.2.1/ => 200 v1
- GET [2001:db8::1]:80/ => 200 v1
- GET 198.51.100.127/ => 200 v1
- GET 198.51.100.128/ => 502
- GET 198.51.100.9:81/ => 502
- GET 198.51.100.9/narrower-range => 200 v3
- GET inner/ connect:127.0.0.1:{v2} => 200 v2
- GET twice.test/ => 200 v1
- GET twice.test:81/ => 200 v1
- GET 10.96.0.7/cluster-ip => 200 v3
- GET exported:53/udp => 502
- GET headless/ => 200 v3
- GET listed/by-its-slice => 200 v2
- GET alias/follows-the-routes => 200 v3
- GET to-alias.test/ => 200 v1
- GET outside/by-dns => 200 v2 >host:outside
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: default}
spec:
  outboundTrafficPolicy: {mode: REGISTRY_ONLY}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: plain}
spec:
  hosts: [plain.localhost]
  ports: [{number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: none}
spec:
  hosts: ["*.none.localhost"]
  resolution: NONE
  ports: [{number: {v2}, name: http, protocol: HTTP}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: dynamic}
spec:
  hosts: ["*.dynamic.localhost"]
  resolution: DYNAMIC_DNS
  ports: [{number: {v3}, name: http, protocol: HTTP}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: dynamic}
spec:
  hosts: ["*.dynamic.localhost"]
  gateways: [edge-ours, edge-envoy]
  http: [{route: [{destination: {host: "*.dynamic.localhost"}}]}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: wild}
spec:
  hosts: ["*.wild.test"]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}
  - {number: 8080, name: http-8080, protocol: HTTP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: routed}
spec:
  hosts: [routed.wild.test]
  http: [{route: [{destination: {host: echo.test, subset: v2}}]}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: addresses}
spec:
  hosts: [addresses.test]
  addresses: [192.0.2.1, "2001:db8::1", 198.51.100.0/25]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: narrow}
spec:
  hosts: [narrow.test]
  addresses: [198.51.100.8/30]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: narrow}
spec:
  hosts: [narrow.test]
  http: [{route: [{destination: {host: echo.test, subset: v3}}]}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: loopback}
spec:
  hosts: [loopback.test]
  addresses: [127.0.0.0/8]
  ports: [{number: {v2}, name: tcp, protocol: TCP}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: once}
spec:
  hosts: [twice.test]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: twice}
spec:
  hosts: [twice.test]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 81, name: http-81, protocol: HTTP, targetPort: {v1}}
---
apiVersion: v1
kind: Service
metadata: {name: exported}
spec:
  type: LoadBalancer
  clusterIP: 10.96.0.7
  selector: {app: exported}
  ports: [{name: http, port: 80, nodePort: 31000}, {name: dns, port: 53, protocol: UDP}]
---
apiVersion: v1
kind: Service
metadata: {name: headless}
spec:
  clusterIP: None
  selector: {app: exported}
  ports: [{name: http, port: 80}]
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: exported}
spec:
  address: 127.0.0.1
  labels: {app: exported}
  ports: {http: {v3}}
---
apiVersion: v1
kind: Service
metadata: {name: listed}
spec:
  ports: [{name: http, port: 80}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: listed-1, labels: {kubernetes.io/service-name: listed}}
addressType: IPv4
ports: [{name: http, port: {v2}}]
endpoints: [{addresses: [127.0.0.1]}]
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec:
  type: ExternalName
  externalName: narrow.test.
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: to-alias}
spec:
  hosts: [to-alias.test]
  http: [{route: [{destination: {host: alias}}]}]
---
apiVersion: v1
kind: Service
metadata: {name: outside}
spec:
  type: ExternalName
  externalName: localhost
  ports: [{name: http, port: 80, targetPort: {v2}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: tls}
spec:
  hosts: ["*.tls.localhost"]
  resolution: DYNAMIC_DNS
  ports: [{number: {secure}, name: http, protocol: HTTP}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: tls}
spec:
  host: "*.tls.localhost"
  trafficPolicy: {tls: {mode: SIMPLE, caCertificates: "{file:ca.crt}"}}
