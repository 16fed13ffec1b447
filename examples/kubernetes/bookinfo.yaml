# Bookinfo for Kubernetes, in the shape of Istio's bookinfo.yaml. The apps are those of `meshstore demo`, so they need no other image.
# Replace `image: meshstore` by the name of yours, as docs/start/kubernetes.md does.
apiVersion: v1
kind: Service
metadata:
  name: details
  labels: {app: details, service: details}
spec:
  selector: {app: details}
  ports:
  - {name: http, port: 9080}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: bookinfo-details
  labels: {account: details}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: details-v1
  labels: {app: details, version: v1}
spec:
  selector:
    matchLabels: {app: details, version: v1}
  template:
    metadata:
      labels: {app: details, version: v1}
    spec:
      serviceAccountName: bookinfo-details
      containers:
      - name: details
        image: meshstore
        args: [demo, app, details, --version=v1, --pod=details-v1, "--listen=0.0.0.0:9080"]
        ports:
        - containerPort: 9080
        readinessProbe:
          httpGet: {path: /health, port: 9080}
          periodSeconds: 2
---
apiVersion: v1
kind: Service
metadata:
  name: ratings
  labels: {app: ratings, service: ratings}
spec:
  selector: {app: ratings}
  ports:
  - {name: http, port: 9080}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: bookinfo-ratings
  labels: {account: ratings}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ratings-v1
  labels: {app: ratings, version: v1}
spec:
  selector:
    matchLabels: {app: ratings, version: v1}
  template:
    metadata:
      labels: {app: ratings, version: v1}
    spec:
      serviceAccountName: bookinfo-ratings
      containers:
      - name: ratings
        image: meshstore
        args: [demo, app, ratings, --version=v1, --pod=ratings-v1, "--listen=0.0.0.0:9080"]
        ports:
        - containerPort: 9080
        readinessProbe:
          httpGet: {path: /health, port: 9080}
          periodSeconds: 2
---
apiVersion: v1
kind: Service
metadata:
  name: reviews
  labels: {app: reviews, service: reviews}
spec:
  selector: {app: reviews}
  ports:
  - {name: http, port: 9080}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: bookinfo-reviews
  labels: {account: reviews}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: reviews-v1
  labels: {app: reviews, version: v1}
spec:
  selector:
    matchLabels: {app: reviews, version: v1}
  template:
    metadata:
      labels: {app: reviews, version: v1}
    spec:
      serviceAccountName: bookinfo-reviews
      containers:
      - name: reviews
        image: meshstore
        args: [demo, app, reviews, --version=v1, --pod=reviews-v1, "--listen=0.0.0.0:9080"]
        ports:
        - containerPort: 9080
        readinessProbe:
          httpGet: {path: /health, port: 9080}
          periodSeconds: 2
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: reviews-v2
  labels: {app: reviews, version: v2}
spec:
  selector:
    matchLabels: {app: reviews, version: v2}
  template:
    metadata:
      labels: {app: reviews, version: v2}
    spec:
      serviceAccountName: bookinfo-reviews
      containers:
      - name: reviews
        image: meshstore
        args: [demo, app, reviews, --version=v2, --pod=reviews-v2, "--listen=0.0.0.0:9080"]
        ports:
        - containerPort: 9080
        readinessProbe:
          httpGet: {path: /health, port: 9080}
          periodSeconds: 2
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: reviews-v3
  labels: {app: reviews, version: v3}
spec:
  selector:
    matchLabels: {app: reviews, version: v3}
  template:
    metadata:
      labels: {app: reviews, version: v3}
    spec:
      serviceAccountName: bookinfo-reviews
      containers:
      - name: reviews
        image: meshstore
        args: [demo, app, reviews, --version=v3, --pod=reviews-v3, "--listen=0.0.0.0:9080"]
        ports:
        - containerPort: 9080
        readinessProbe:
          httpGet: {path: /health, port: 9080}
          periodSeconds: 2
---
apiVersion: v1
kind: Service
metadata:
  name: productpage
  labels: {app: productpage, service: productpage}
spec:
  selector: {app: productpage}
  ports:
  - {name: http, port: 9080}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: bookinfo-productpage
  labels: {account: productpage}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: productpage-v1
  labels: {app: productpage, version: v1}
spec:
  selector:
    matchLabels: {app: productpage, version: v1}
  template:
    metadata:
      labels: {app: productpage, version: v1}
    spec:
      serviceAccountName: bookinfo-productpage
      containers:
      - name: productpage
        image: meshstore
        args: [demo, app, productpage, --version=v1, --pod=productpage-v1, "--listen=0.0.0.0:9080"]
        ports:
        - containerPort: 9080
        readinessProbe:
          httpGet: {path: /health, port: 9080}
          periodSeconds: 2
