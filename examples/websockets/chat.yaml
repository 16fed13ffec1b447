# A WebSocket server behind a gateway. Upgrades need no setting: every HTTP route forwards them.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: chat
---
apiVersion: v1
kind: Service
metadata:
  name: chat
spec:
  selector: {app: chat}
  ports:
  - {name: web, port: 80, targetPort: 8080, appProtocol: kubernetes.io/ws}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: chat-v1
spec:
  selector:
    matchLabels: {app: chat, version: v1}
  template:
    metadata:
      labels: {app: chat, version: v1}
    spec:
      serviceAccountName: chat
      containers:
      - name: chat
        image: docker.io/jmalloc/echo-server
        ports:
        - containerPort: 8080
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata:
  name: chat
spec:
  selector: {istio: ingressgateway}
  servers:
  - port: {number: 8080, name: http, protocol: HTTP}
    hosts: [chat.example.com]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: chat
spec:
  hosts: [chat.example.com]
  gateways: [chat]
  http:
  - route:
    - destination: {host: chat}
