# At a sidecar, destinationSubnets selects a part of the addresses of a ServiceEntry.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: legacy}
spec:
  hosts: [legacy.test]
  addresses: [192.168.0.0/16]
  ports: [{name: tls, number: 443, protocol: TLS}]
  resolution: STATIC
  endpoints: [{address: 192.168.0.1}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: legacy}
spec:
  hosts: [legacy.test]
  tls:
  - match:
    - sniHosts: [legacy.test]
      destinationSubnets: [192.168.1.0/24]
      sourceLabels: {app: client}
      sourceNamespace: default
    route: [{destination: {host: api}}]
  tcp:
  - match: [{destinationSubnets: [192.168.2.0/24]}]
    route: [{destination: {host: db}}]
