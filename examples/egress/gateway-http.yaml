# Requests leave the mesh through one gateway, so that a firewall has to allow egress only from its host.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata:
  name: payments
spec:
  hosts: [payments.example.com]
  resolution: DNS
  ports:
  - {number: 80, name: http, protocol: HTTP}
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
    - destination: {host: payments.example.com, port: {number: 80}}
