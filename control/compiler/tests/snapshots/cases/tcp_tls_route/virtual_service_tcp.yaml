# A sidecar skips the tcp routes that do not match its workload and the port.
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
  hosts: [db]
  tcp:
  - match: [{port: 1}, {sourceLabels: {app: other}}, {sourceNamespace: other}]
    route: [{destination: {host: web}}]
  - match: [{port: 5432, sourceLabels: {app: client}, sourceNamespace: default, gateways: [mesh]}]
    route:
    - {destination: {host: db, port: {number: 5432}}, weight: 80}
    - {destination: {host: db, subset: replica}, weight: 20}
