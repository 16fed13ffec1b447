# All hosts of a domain. The sidecar looks up each name when an application calls it.
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata:
  name: storage
spec:
  hosts: ["*.storage.example.com"]
  resolution: DYNAMIC_DNS
  ports:
  - {number: 80, name: http, protocol: HTTP}
  - {number: 443, name: tls, protocol: TLS}
