apiVersion: v1
kind: ConfigMap
metadata: {name: autoscaled}
data:
  deployment: "spec: {template: {spec: {containers: [{name: istio-proxy, resources: {limits: {memory: 300Mi}}}]}}}"
  service: "spec: {type: NodePort}"
  horizontalPodAutoscaler: "spec: {minReplicas: 2, maxReplicas: 4}"
  podDisruptionBudget: "spec: {minAvailable: 1}"
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: autoscaled}
spec:
  gatewayClassName: meshstore
  infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: autoscaled}}
  listeners: [{name: http, port: 80, protocol: HTTP}]
