# A timeout also caps the deadline of a gRPC call. Without one, that deadline applies alone.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [web]
  http:
  - {name: limited, match: [{uri: {prefix: /a}}], route: [{destination: {host: web}}], timeout: 2.5s}
  - {name: unlimited, route: [{destination: {host: web}}]}
