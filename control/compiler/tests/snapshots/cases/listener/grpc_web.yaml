# On a port for gRPC-Web, the body limit precedes the translation to gRPC.
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  mtls: {mode: STRICT}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: grpc-web, targetPort: 8080, port: 80}]
---
apiVersion: meshstore.io/v1
kind: ProxySettings
metadata: {name: limit}
spec:
  selector: {matchLabels: {app: web}}
  maxRequestBodyBytes: 1024
---
apiVersion: meshstore.io/v1
kind: RateLimit
metadata: {name: all}
spec:
  selector: {matchLabels: {app: web}}
  requests: 10
  per: second
