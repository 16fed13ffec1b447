# A quarter of the connections go to v2, from sidecars and from a gateway. It builds on ../tcp-echo.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: tcp-echo
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 9090, name: tcp, protocol: TCP}
    hosts: ["*"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: tcp-echo
spec:
  hosts: [tcp-echo]
  gateways: [mesh, tcp-echo]
  tcp:
  - route:
    - destination: {host: tcp-echo, subset: v1}
      weight: 75
    - destination: {host: tcp-echo, subset: v2}
      weight: 25
