# The sample application of docs/tasks/setup.md: two versions of reviews, which respond with their names, and a client.
apiVersion: v1
kind: Service
metadata: {name: reviews}
spec:
  selector: {app: reviews}
  ports: [{name: http, port: 9080}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: reviews}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: reviews-v1}
spec:
  selector: {matchLabels: {app: reviews, version: v1}}
  template:
    metadata: {labels: {app: reviews, version: v1}}
    spec:
      serviceAccountName: reviews
      terminationGracePeriodSeconds: 5
      containers:
      - name: reviews
        image: busybox:1.37
        command: [sh, -c, "echo v1 > /tmp/index.html && exec httpd -f -v -p 9080 -h /tmp"]
        readinessProbe: {httpGet: {path: /, port: 9080}, periodSeconds: 2}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: reviews-v2}
spec:
  selector: {matchLabels: {app: reviews, version: v2}}
  template:
    metadata: {labels: {app: reviews, version: v2}}
    spec:
      serviceAccountName: reviews
      terminationGracePeriodSeconds: 5
      containers:
      - name: reviews
        image: busybox:1.37
        command: [sh, -c, "echo v2 > /tmp/index.html && exec httpd -f -v -p 9080 -h /tmp"]
        readinessProbe: {httpGet: {path: /, port: 9080}, periodSeconds: 2}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: shop}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      serviceAccountName: shop
      terminationGracePeriodSeconds: 5
      containers:
      - name: shop
        image: curlimages/curl
        command: [sleep, 365d]
