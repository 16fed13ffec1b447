# Two paths of httpbin can be called from outside the mesh. All others get status 404.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: httpbin
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 8080, name: http, protocol: HTTP}
    hosts: [httpbin.example.com]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: httpbin-edge
spec:
  hosts: [httpbin.example.com]
  gateways: [httpbin]
  http:
  - match:
    - uri: {prefix: /status}
    - uri: {exact: /headers}
    route:
    - destination: {host: httpbin}
