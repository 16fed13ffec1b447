# Istio's Gateway forwards TCP by port, and passes TLS through by SNI.
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: connections}
spec:
  selector: {istio: edge}
  servers:
  - {port: {name: tcp, number: 5432, protocol: TCP}, hosts: ['*']}
  - {port: {name: tls, number: 443, protocol: TLS}, hosts: [db.test], tls: {mode: PASSTHROUGH}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: db}
spec:
  host: db
  subsets: [{name: replica, labels: {role: replica}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: db}
spec:
  hosts: [db.test]
  gateways: [connections]
  tcp: [{match: [{port: 5432}], route: [{destination: {host: db}}]}]
  tls:
  - match: [{sniHosts: [db.test], port: 443, gateways: [connections]}]
    route:
    - {destination: {host: db, port: {number: 5432}}, weight: 80}
    - {destination: {host: db, subset: replica}, weight: 20}
