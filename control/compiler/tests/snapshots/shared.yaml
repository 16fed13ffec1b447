# What exists before each case. A case may replace any of these resources.
# $CERTIFICATE and $PRIVATE_KEY stand for PEM texts that the test generates.
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80}]
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: web-v1}
spec:
  address: 10.0.0.1
  labels: {app: web, version: v1}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: web-v2}
spec:
  address: 10.0.0.2
  labels: {app: web, version: v2}
---
apiVersion: v1
kind: Service
metadata: {name: api}
spec:
  selector: {app: api}
  ports: [{name: http, port: 80}]
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: api}
spec:
  address: 10.0.0.3
  labels: {app: api}
---
apiVersion: v1
kind: Service
metadata: {name: rpc}
spec:
  ports: [{name: grpc, port: 80}]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  ports: [{name: tcp, port: 5432}]
---
apiVersion: v1
kind: Service
metadata: {name: blog, namespace: other}
spec:
  ports: [{name: http, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: istio
  listeners: [{name: http, port: 80, protocol: HTTP}]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: istio-edge}
spec:
  selector: {istio: edge}
  servers: [{port: {name: http, number: 8080, protocol: HTTP}, hosts: ['*']}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: public
  annotations:
    ingressclass.kubernetes.io/is-default-class: 'true'
spec:
  controller: meshstore.io/ingress-nginx
  parameters: {kind: ConfigMap, name: public, namespace: default, scope: Namespace}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: public}
data:
  http-port: '80'
---
apiVersion: v1
kind: Secret
metadata: {name: shop-tls}
stringData:
  tls.crt: $CERTIFICATE
  tls.key: $PRIVATE_KEY
  ca.crt: $CERTIFICATE
---
apiVersion: v1
kind: Secret
metadata: {name: users}
stringData:
  auth: ann:$apr1$5N/fa0CG$LJljLtSh1DZaLN1LJW0jO.
