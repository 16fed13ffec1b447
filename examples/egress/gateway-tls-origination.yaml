# The application sends plain HTTP, and the egress gateway originates TLS.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata:
  name: payments
spec:
  hosts: [payments.example.com]
  resolution: DNS
  ports:
  - {number: 80, name: http, protocol: HTTP}
  - {number: 443, name: https, protocol: HTTPS}
---
apiVersion: v1
kind: Service
metadata:
  name: egress
  namespace: istio-system
spec:
  selector: {istio: egressgateway}
  ports:
  - {name: http, port: 8080}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: egress
spec:
  selector: {istio: egressgateway}
  servers:
  - port: {number: 8080, name: http, protocol: HTTP}
    hosts: [payments.example.com]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: payments
spec:
  hosts: [payments.example.com]
  gateways: [mesh, egress]
  http:
  - match:
    - {gateways: [mesh]}
    route:
    - destination: {host: egress.istio-system.svc.cluster.local}
  - match:
    - {gateways: [egress]}
    route:
    - destination: {host: payments.example.com, port: {number: 443}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata:
  name: payments
spec:
  host: payments.example.com
  trafficPolicy:
    portLevelSettings:
    - port: {number: 443}
      tls: {mode: SIMPLE}
