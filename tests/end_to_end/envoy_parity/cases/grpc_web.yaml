requests:
- gateway:7080 POST grpc-web.test/a.B/C content-type:application/grpc-web body:5 => 200 text:grpc-status:0 >te:trailers
- gateway:7080 POST grpc-web.test/a.B/C content-type:application/grpc-web+proto body:5 http:2 => 200 text:grpc-status:0 <grpc-status
- gateway:7080 POST grpc-web.test/a.B/C content-type:application/grpc-web-text accept:application/grpc-web-text text:AAAAAAA=
  => 200 content-type:application/grpc-web-text+proto text:AAAAAAJ2MQ==gAAAAA9 >content-type:application/grpc
- gateway:7080 POST grpc-web.test/a.B/C content-type:application/grpc-web-text text:AAAAAAA= => 200 content-type:application/grpc-web+proto
- request: gateway:7080 POST grpc-web.test/a.B/C content-type:application/grpc-web body:5 x-do:503@v1 => 503 grpc-status:14
  difference: Envoy waits for the error page, and copies it into grpc-message.
- request: gateway:7080 POST grpc-web.test/unknown content-type:application/grpc-web http:2 => 200 grpc-status:12
  difference: Envoy responds with 404, which clients read as the same gRPC status.
- gateway:7080 POST grpc-web.test/a.B/C content-type:application/grpc body:5 http:2 => 200 content-type:application/grpc grpc-status:0
- gateway:7080 GET grpc-web.test/a.B/page => 200 content-type:text/plain
- gateway POST grpc-web.test/a.B/C content-type:application/grpc-web body:5 => 200 >content-type:application/grpc-web
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: grpc-web-{proxy}}
spec:
  selector: {proxy: {proxy}}
  servers:
  - port: {number: {port:7080}, protocol: GRPC-WEB}
    bind: 127.0.0.1
    hosts: [grpc-web.test]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: grpc-web}
spec:
  hosts: [grpc-web.test]
  resolution: STATIC
  ports: [{number: 80, name: grpc, protocol: GRPC}]
  endpoints: [{address: 127.0.0.1, ports: {grpc: {v1}}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: grpc-web}
spec:
  hosts: [grpc-web.test]
  gateways: [grpc-web-ours, grpc-web-envoy, edge-ours, edge-envoy]
  http:
  - match: [{uri: {prefix: /a.B/}}]
    route: [{destination: {host: grpc-web.test}}]
