# A TCP echo server, in two versions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: tcp-echo
---
apiVersion: v1
kind: Service
metadata:
  name: tcp-echo
spec:
  selector: {app: tcp-echo}
  ports:
  - {name: tcp, port: 9000}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tcp-echo-v1
spec:
  selector:
    matchLabels: {app: tcp-echo, version: v1}
  template:
    metadata:
      labels: {app: tcp-echo, version: v1}
    spec:
      serviceAccountName: tcp-echo
      containers:
      - name: tcp-echo
        image: docker.io/alpine/socat
        args: ["TCP-LISTEN:9000,fork", "EXEC:cat"]
        ports:
        - containerPort: 9000
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tcp-echo-v2
spec:
  selector:
    matchLabels: {app: tcp-echo, version: v2}
  template:
    metadata:
      labels: {app: tcp-echo, version: v2}
    spec:
      serviceAccountName: tcp-echo
      containers:
      - name: tcp-echo
        image: docker.io/alpine/socat
        args: ["TCP-LISTEN:9000,fork", "EXEC:cat"]
        ports:
        - containerPort: 9000
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata:
  name: tcp-echo
spec:
  host: tcp-echo
  subsets:
  - name: v1
    labels: {version: v1}
  - name: v2
    labels: {version: v2}
