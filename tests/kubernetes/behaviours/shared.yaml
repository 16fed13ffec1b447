# What all behaviours share. TOOLS_IMAGE runs conformance/echo: HTTP on port 8080, and gRPC on 7070.
{apiVersion: v1, kind: ServiceAccount, metadata: {name: web}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: client}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: plain}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: db}}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {serviceAccountName: web, containers: [{name: app, image: "TOOLS_IMAGE"}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: web.meshstore-behaviours.svc.cluster.local}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec: {serviceAccountName: client, containers: [{name: app, image: "TOOLS_IMAGE"}]}
---
apiVersion: v1
kind: Pod
metadata: {name: plain, labels: {app: plain, meshstore.io/inject: disabled}}
spec: {serviceAccountName: plain, containers: [{name: app, image: "TOOLS_IMAGE"}]}
---
apiVersion: v1
kind: Service
metadata: {name: plain}
spec: {selector: {app: plain}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  serviceName: db
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      serviceAccountName: db
      containers:
      - name: app
        image: TOOLS_IMAGE
        # db-1 never becomes ready.
        readinessProbe: {exec: {command: [grep, -q, db-0, /etc/hostname]}, timeoutSeconds: 10}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: db}, ports: [{name: http, port: 8080}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: meshstore
  listeners: [{name: http, port: 80, protocol: HTTP}, {name: grpc, port: 7070, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: db}
spec:
  parentRefs: [{name: edge, sectionName: http}]
  rules: [{matches: [{path: {value: /db}}], backendRefs: [{name: db, port: 8080}]}]
