# Sidecars reach bank.test through the egress gateway, which marks each response. The suite replaces ADDRESS.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: bank}
spec:
  hosts: [bank.test]
  resolution: STATIC
  endpoints: [{address: "ADDRESS"}]
  ports: [{number: 80, targetPort: 8080, name: http, protocol: HTTP}]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: egress}
spec:
  selector: {istio: egressgateway}
  servers:
  - {port: {number: 80, name: https, protocol: HTTPS}, hosts: [bank.test], tls: {mode: ISTIO_MUTUAL}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: egress}
spec:
  host: istio-egressgateway
  trafficPolicy:
    tls: {mode: ISTIO_MUTUAL, sni: bank.test}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: bank}
spec:
  hosts: [bank.test]
  gateways: [mesh, egress]
  http:
  - match: [{gateways: [mesh]}]
    route: [{destination: {host: istio-egressgateway, port: {number: 80}}}]
  - route: [{destination: {host: bank.test}}]
    headers: {response: {set: {x-via: egress}}}
