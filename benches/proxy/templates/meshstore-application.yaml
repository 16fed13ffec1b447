# An application as in gateway-api-bench: a host, a Service with two ports, and one workload without a sidecar.
apiVersion: v1
kind: Service
metadata: {name: $name, namespace: $namespace}
spec:
  selector: {app: $name}
  ports: [{name: http, port: 80, targetPort: $upstream}, {name: https, port: 443}]
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: $name, namespace: $namespace}
spec: {address: 127.0.0.1, labels: {app: $name}, serviceAccount: default}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: $name, namespace: $namespace}
spec:
  parentRefs: [{name: edge, namespace: default}]
  hostnames: [$name.example.com]
  rules: [{matches: [{path: {type: PathPrefix, value: /$name}}], backendRefs: [{name: $name, port: 80}]}]
