apiVersion: v1
kind: Service
metadata: {name: mixed}
spec: {selector: {app: mixed}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: mixed, labels: {app: mixed}}
spec: {containers: [{name: app, image: "TOOLS_IMAGE"}]}
