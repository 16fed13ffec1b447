# What a sidecar sees. v1 serves the hosts that it knows; v3 is the egress proxy, and gets all others.
# `gateway:PORT` is a port that the Sidecar resource opens here.
alone: true
requests:
- GET own.test/ => 200 v1
- GET imported.test/ => 200 v1
- GET excluded.test/ => 200 v3
- GET by-name.test/ => 200 v1
- GET not-imported.test/ => 200 v3 >host:not-imported.test
- GET inner/ connect:not-imported.test:80 => 200 v3
- GET not-imported.test:81/imported-on-this-port => 200 v1
- GET own.test:81/not-on-this-port => 200 v3
- GET private.test/default-service-export => 200 v3
- GET private-route.test/default-route-export => 200 v3
- GET undiscovered.test/ => 200 v3
- gateway:3128 GET imported.test/http-proxy => 200 v1
- gateway:5432 GET inner/tcp-listener => 200 v1
- gateway:9080 GET inner/ingress => 200 v2
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    outboundTrafficPolicy: {mode: REGISTRY_ONLY}
    defaultServiceExportTo: [.]
    defaultVirtualServiceExportTo: [.]
    defaultDestinationRuleExportTo: [.]
    discoverySelectors:
    - matchExpressions: [{key: mesh, operator: NotIn, values: [outside]}]
---
apiVersion: v1
kind: Namespace
metadata: {name: lab, labels: {mesh: outside}}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: {proxy}}
spec:
  workloadSelector: {labels: {client: {proxy}}}
  ingress:
  - port: {number: {port:9080}, protocol: HTTP, name: http}
    bind: 127.0.0.1
    captureMode: NONE
    defaultEndpoint: 127.0.0.1:{v2}
    connectionPool: {http: {http2MaxRequests: 10}}
  egress:
  - {port: {number: 81, protocol: HTTP}, hosts: ["far/*"]}
  - {port: {number: {port:5432}, protocol: TCP}, captureMode: NONE, hosts: ["./db-{proxy}.test"]}
  - {port: {number: {port:3128}, protocol: HTTP_PROXY}, hosts: ["near/imported.test"]}
  - hosts: ["./*", "near/*", "lab/*", "*/by-name.test", "~near/excluded.test"]
  outboundTrafficPolicy:
    mode: ALLOW_ANY
    egressProxy: {host: echo.test, subset: v3, port: {number: 80}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: own}
spec:
  hosts: [own.test]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}
  - {number: 81, name: http-81, protocol: HTTP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: db-{proxy}}
spec:
  hosts: [db-{proxy}.test]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: {port:5432}, name: tcp-{port:5432}, protocol: TCP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: public, namespace: near}
spec:
  hosts: [imported.test, excluded.test]
  exportTo: ["*"]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: private, namespace: near}
spec:
  hosts: [private.test]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: public, namespace: far}
spec:
  hosts: [by-name.test, not-imported.test]
  exportTo: ["*"]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}
  - {number: 81, name: http-81, protocol: HTTP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: public, namespace: lab}
spec:
  hosts: [undiscovered.test]
  exportTo: ["*"]
  resolution: STATIC
  endpoints: [{address: 127.0.0.1}]
  ports:
  - {number: 80, name: http-80, protocol: HTTP, targetPort: {v1}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: not-imported, namespace: far}
spec:
  hosts: [own.test]
  exportTo: ["*"]
  http: [{directResponse: {status: 418}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: private, namespace: near}
spec:
  hosts: [imported.test, private-route.test]
  http: [{directResponse: {status: 418}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: private, namespace: near}
spec:
  host: imported.test
  trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}
