# Two pods that are never scheduled. The test writes their status.
apiVersion: v1
kind: Service
metadata: {name: other-identity}
spec: {selector: {app: other-identity}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: other-identity, labels: {app: other-identity}}
spec: {schedulerName: none, serviceAccountName: web, containers: [{name: app, image: "TOOLS_IMAGE"}]}
---
apiVersion: v1
kind: Service
metadata: {name: same-identity}
spec: {selector: {app: same-identity}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: same-identity, labels: {app: same-identity}}
spec: {schedulerName: none, serviceAccountName: db, containers: [{name: app, image: "TOOLS_IMAGE"}]}
