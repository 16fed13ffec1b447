# The service behind the second sidecar. A new mesh has strict mTLS.
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: $protocol, port: 80}]
---
# HTTP clients send the first sidecar's address as the host.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: by-address}
spec:
  hosts: [127.0.0.1]
  http: [{route: [{destination: {host: web}}]}]
