# Each sidecar sends egress traffic through the gateway of its kind, which is the endpoint of a Service.
ready:
- GET egress.test/plain => 200
- GET egress.test/mutual => 200
requests:
- GET egress.test/plain => 200 v1 >x-gateway:plain >host:egress.test
- POST egress.test/plain body:50000 => 200 v1 >x-gateway:plain
- GET egress.test/mutual => 200 v1 >x-gateway:mutual >x-forwarded-proto:https
- GET egress.test/plain/originated => 200 secure
- GET egress.test/mutual/originated => 200 secure
- GET egress.test/restricted => 503 upstreams:none
- gateway:7200 GET other.test/ => 404
- gateway:7201 GET https://egress.test/ => closed
# AUTO_PASSTHROUGH routes only to endpoints that authenticate their callers themselves.
- gateway:7202 GET https://inner.test/ sni:outbound_.443_._.inner.test => 200 secure cert:secure
- gateway:7202 GET https://inner.test/ sni:outbound_.443_.v1_.inner.test => 200 secure
- gateway:7202 GET https://inner.test/ sni:outbound_.443_.v2_.inner.test => closed
- gateway:7202 GET https://inner.test/ sni:outbound_.443_._.unlisted.test => closed
- gateway:7202 GET https://inner.test/ sni:outbound_.443_._.egress.test => closed
- gateway:7202 GET https://inner.test/ => closed
---
apiVersion: v1
kind: Service
metadata: {name: egress-{proxy}}
spec:
  selector: {proxy: {proxy}}
  ports:
  - {name: http2, port: 80, targetPort: {port:7200}}
  - {name: https, port: 443, targetPort: {port:7201}}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: egress-{proxy}}
spec:
  selector: {proxy: {proxy}}
  servers:
  - {port: {number: 80, protocol: http}, bind: 127.0.0.1, hosts: [egress.test]}
  - {port: {number: 443, protocol: HTTPS}, bind: 127.0.0.1, hosts: [egress.test], tls: {mode: ISTIO_MUTUAL}}
  - port: {number: 443, protocol: HTTPS}
    bind: 127.0.0.1
    hosts: [restricted.test]
    tls: {mode: ISTIO_MUTUAL, subjectAltNames: ["spiffe://cluster.local/ns/default/sa/admin"]}
  - port: {number: {port:7202}, protocol: TLS}
    bind: 127.0.0.1
    hosts: [inner.test, egress.test]
    tls: {mode: AUTO_PASSTHROUGH}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: egress-{proxy}}
spec:
  host: egress-{proxy}
  subsets:
  - {name: mutual, trafficPolicy: {tls: {mode: ISTIO_MUTUAL, sni: egress.test}}}
  - {name: restricted, trafficPolicy: {tls: {mode: ISTIO_MUTUAL, sni: restricted.test}}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: to-egress-{proxy}}
spec:
  http:
  - match: [{uri: {prefix: /plain}}]
    route: [{destination: {host: egress-{proxy}, port: {number: 80}}}]
  - match: [{uri: {prefix: /mutual}}]
    route: [{destination: {host: egress-{proxy}, subset: mutual, port: {number: 443}}}]
  - route: [{destination: {host: egress-{proxy}, subset: restricted, port: {number: 443}}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: egress}
spec:
  hosts: [egress.test]
  gateways: [mesh, egress-ours, egress-envoy]
  http:
  - match: [{gateways: [mesh], sourceLabels: {client: ours}}]
    delegate: {name: to-egress-ours}
  - match: [{gateways: [mesh], sourceLabels: {client: envoy}}]
    delegate: {name: to-egress-envoy}
  - match: [{uri: {regex: .*/originated}}]
    headers: {request: {remove: [x-forwarded-client-cert]}}
    route: [{destination: {host: egress.test, port: {number: 443}}}]
  - match: [{port: 80}]
    headers: {request: {set: {x-gateway: plain}}}
    route: [{destination: {host: egress.test, port: {number: 80}}}]
  - match: [{port: 443}]
    headers: {request: {set: {x-gateway: mutual}, remove: [x-forwarded-client-cert]}}
    route: [{destination: {host: egress.test, port: {number: 80}}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: egress}
spec:
  hosts: [egress.test]
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}, {number: 443, name: https, protocol: HTTPS}]
  endpoints: [{address: 127.0.0.1, ports: {http: {v1}, https: {secure}}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: egress}
spec:
  host: egress.test
  trafficPolicy:
    portLevelSettings:
    - port: {number: 443}
      tls: {mode: SIMPLE, caCertificates: {file:ca.crt}, subjectAltNames: [secure.test]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: inner}
spec:
  hosts: [inner.test, unlisted.test]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{number: 443, name: tls, protocol: TLS}]
  endpoints: [{address: 127.0.0.1, ports: {tls: {secure}}, labels: {security.istio.io/tlsMode: istio, version: v1}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: inner}
spec:
  host: inner.test
  subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]
