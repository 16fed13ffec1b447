# The service, and its configuration as a user of Istio has it. istio-migration.sh replaces the words in capitals.
{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: default, namespace: istio-system}, spec: {mtls: {mode: STRICT}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: web
      containers:
      - name: app
        image: SERVER_IMAGE
        args: [/logs/requests.log]
        resources: {requests: {cpu: 30m}}
        readinessProbe: {httpGet: {port: 8080, path: /ready}, periodSeconds: 2, timeoutSeconds: 5}
        # Istio does not delay SIGTERM, and its callers need time to learn that the pod terminates.
        lifecycle: {preStop: {sleep: {seconds: 10}}}
        volumeMounts: [{name: logs, mountPath: /logs}]
      volumes: [{name: logs, hostPath: {path: LOGS}}]
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: web, namespace: shop}}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web}
  ports: [{name: http, port: 8080}, {name: grpc, port: 7070}, {name: tcp, port: 9090}]
---
# The plaintext caller also tries the pods that are starting or terminating. Istio needs this Service for calls to a pod's address.
apiVersion: v1
kind: Service
metadata: {name: all, namespace: shop}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: web}
  ports: [{name: http, port: 8080}, {name: tcp, port: 9090}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  rules:
  - from: [{source: {principals: [cluster.local/ns/early/sa/client, cluster.local/ns/late/sa/client, cluster.local/ns/late/sa/edge-istio]}}]
---
# Without this rule, Istio would repeat a call whose handshake fails, and so hide the failure.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web, namespace: shop}
spec:
  hosts: [web]
  http:
  - {match: [{port: 8080}], route: [{destination: {host: web, port: {number: 8080}}}], retries: {attempts: 0}}
  - {match: [{port: 7070}], route: [{destination: {host: web, port: {number: 7070}}}], retries: {attempts: 0}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: late}
spec:
  gatewayClassName: istio
  listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]
---
# Both meshes write the status of this route, once meshstore has its Gateway.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: shop}
spec:
  parentRefs: [{name: edge, namespace: late}, {name: edge, namespace: early}]
  rules: [{backendRefs: [{name: web, port: 8080}]}]
---
# Each mesh is the controller of a route whose parent is a Service.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: alias, namespace: shop}
spec:
  parentRefs: [{group: "", kind: Service, name: alias}]
  rules: [{backendRefs: [{name: web, port: 8080}]}]
---
{apiVersion: v1, kind: Service, metadata: {name: alias, namespace: shop}, spec: {ports: [{name: http, port: 8080}]}}
