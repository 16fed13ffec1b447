# What runs without a sidecar and without the node agent. day-two.sh replaces the words in capitals.
apiVersion: v1
kind: ConfigMap
metadata: {name: edge}
data:
  podDisruptionBudget: "spec: {maxUnavailable: 1}"
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: meshstore
  infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: edge}}
  listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]
---
# The suite runs on node 1, and sees only that node's processes. It lists and kills those of any node through these pods.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: shell}
spec:
  selector: {matchLabels: {app: shell}}
  template:
    metadata: {labels: {app: shell}}
    spec:
      hostPID: true
      terminationGracePeriodSeconds: 1
      containers:
      - {name: app, image: TOOLS_IMAGE, command: [sleep, 1d], resources: {requests: {cpu: 10m}}}
