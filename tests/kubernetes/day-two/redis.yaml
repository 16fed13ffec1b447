# The target of the long TCP connections. No step replaces this pod, so they must last.
apiVersion: v1
kind: Pod
metadata: {name: redis, labels: {app: redis}}
spec:
  nodeName: node1
  containers:
  - name: app
    image: TOOLS_IMAGE
    command: [redis-server, --protected-mode, "no", --save, ""]
    resources: {requests: {cpu: 30m}}
---
{apiVersion: v1, kind: Service, metadata: {name: redis}, spec: {selector: {app: redis}, ports: [{name: tcp, port: 6379}]}}
