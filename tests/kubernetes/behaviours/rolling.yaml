# The application exits immediately on SIGTERM, and has no preStop hook of its own.
apiVersion: apps/v1
kind: Deployment
metadata: {name: rolling}
spec:
  replicas: 2
  strategy: {rollingUpdate: {maxSurge: 2, maxUnavailable: 0}}
  selector: {matchLabels: {app: rolling}}
  template:
    metadata: {labels: {app: rolling}}
    spec:
      containers:
      - {name: app, image: "TOOLS_IMAGE", readinessProbe: {grpc: {port: 7070}, periodSeconds: 1, timeoutSeconds: 5}}
---
apiVersion: v1
kind: Service
metadata: {name: rolling}
spec:
  selector: {app: rolling}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: grpc, port: 7070}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: rolling}
spec:
  parentRefs: [{name: edge, sectionName: http}]
  rules: [{matches: [{path: {value: /rolling}}], backendRefs: [{name: rolling, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: rolling}
spec:
  parentRefs: [{name: edge, sectionName: grpc}]
  rules: [{backendRefs: [{name: rolling, port: 7070}]}]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: rolling}
spec: {selector: {matchLabels: {app: rolling}}, mtls: {mode: PERMISSIVE}}
