# The application's own TLS connections leave the mesh through a gateway, which routes them by SNI.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata:
  name: payments
spec:
  hosts: [payments.example.com]
  resolution: DNS
  ports:
  - {number: 443, name: tls, protocol: TLS}
---
apiVersion: v1
kind: Service
metadata:
  name: egress
  namespace: istio-system
spec:
  selector: {istio: egressgateway}
  ports:
  - {name: tls, port: 8443}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: egress
spec:
  selector: {istio: egressgateway}
  servers:
  - port: {number: 8443, name: tls, protocol: TLS}
    hosts: [payments.example.com]
    tls: {mode: PASSTHROUGH}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: payments
spec:
  hosts: [payments.example.com]
  gateways: [mesh, egress]
  tls:
  - match:
    - {gateways: [mesh], sniHosts: [payments.example.com]}
    route:
    - destination: {host: egress.istio-system.svc.cluster.local}
  - match:
    - {gateways: [egress], sniHosts: [payments.example.com]}
    route:
    - destination: {host: payments.example.com, port: {number: 443}}
