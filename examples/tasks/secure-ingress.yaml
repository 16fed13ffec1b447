# The same by HTTPS. The gateway serves once its namespace has the Secret httpbin-certificate.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: httpbin
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 8443, name: https, protocol: HTTPS}
    hosts: [httpbin.example.com]
    tls: {mode: SIMPLE, credentialName: httpbin-certificate}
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
