# Two pods that are never scheduled. The test writes their status.
apiVersion: v1
kind: Service
metadata: {name: other-account}
spec: {selector: {app: other-account}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: other-account, labels: {app: other-account}}
spec: {schedulerName: none, serviceAccountName: web, containers: [{name: app, image: "TOOLS_IMAGE"}]}
---
apiVersion: v1
kind: Service
metadata: {name: same-account}
spec: {selector: {app: same-account}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: same-account, labels: {app: same-account}}
spec: {schedulerName: none, serviceAccountName: db, containers: [{name: app, image: "TOOLS_IMAGE"}]}
