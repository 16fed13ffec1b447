apiVersion: v1
kind: Secret
metadata: {name: shop}
stringData: {tls.crt: {text:shop.crt}, tls.key: {text:shop.key}, ca.crt: {text:ca.crt}}
---
# The password is "secret".
apiVersion: v1
kind: Secret
metadata: {name: users}
stringData: {auth: "ann:$apr1$5N/fa0CG$LJljLtSh1DZaLN1LJW0jO."}
---
apiVersion: v1
kind: Service
metadata: {name: secure}
spec: {selector: {app: backends}, ports: [{name: https, port: 80, targetPort: secure}]}
---
apiVersion: v1
kind: Service
metadata: {name: both}
spec: {selector: {app: both}, ports: [{name: http, port: 80}]}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: both-v1}
spec: {address: 127.0.0.1, labels: {app: both}, ports: {http: {v1}}}
---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {name: both-v2}
spec: {address: 127.0.0.1, labels: {app: both}, ports: {http: {v2}}}
