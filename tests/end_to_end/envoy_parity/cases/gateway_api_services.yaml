requests:
# Routes of a Service
- GET front/new => 200 v2 >x-route:producer
- GET front.default.svc.cluster.local:80/new/a => 200 v2
- GET front/other => 404
- GET front:81/other => 200 v1
- GET front/moved => 302 location:http://front/new
- 40x GET front/split => 200 v1|v3
- POST front:90/shop.Orders/Get http:2 content-type:application/grpc => 200 v3
- GET remote.far/mine => 200 v2
- GET remote.far/theirs => 404
- GET remote.far:81/theirs => 200 v3
# BackendTLSPolicy
- GET own-tls:1/ => 200 secure
- GET own-tls:2/ => 503 upstreams:none
- GET own-tls:3/ => 200 secure
- GET own-tls:4/ => 503 upstreams:none
- GET own-tls:5/ => 503 upstreams:none
- GET own-tls:6/ => 503 upstreams:none
---
apiVersion: v1
kind: Service
metadata: {name: front}
spec:
  selector: {app: backends}
  ports: [{name: http, port: 80, targetPort: v1}, {name: http-plain, port: 81, targetPort: v1}, {name: grpc, port: 90, targetPort: v1}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: producer}
spec:
  parentRefs: [{group: "", kind: Service, name: front, port: 80}]
  rules:
  - matches: [{path: {value: /new}}]
    filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-route, value: producer}]}}]
    backendRefs: [{name: v2, port: 80}]
  - matches: [{path: {value: /moved}}]
    filters: [{type: RequestRedirect, requestRedirect: {path: {type: ReplaceFullPath, replaceFullPath: /new}}}]
  - matches: [{path: {value: /split}}]
    backendRefs: [{name: front, port: 80}, {name: v3, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: producer}
spec:
  parentRefs: [{group: "", kind: Service, name: front, sectionName: grpc}]
  rules: [{backendRefs: [{name: v3, port: 90}]}]
---
apiVersion: v1
kind: Service
metadata: {name: remote, namespace: far}
spec:
  ports: [{name: http, port: 80}, {name: http-more, port: 81}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: producer-and-consumer, namespace: far}
spec:
  parentRefs: [{group: "", kind: Service, name: remote}, {group: "", kind: Service, name: front, namespace: default}]
  rules: [{backendRefs: [{name: v3, namespace: default, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: consumer}
spec:
  parentRefs: [{group: "", kind: Service, name: remote, namespace: far, port: 80}]
  rules: [{matches: [{path: {value: /mine}}], backendRefs: [{name: v2, port: 80}]}]
---
apiVersion: v1
kind: Service
metadata: {name: own-tls}
spec:
  selector: {app: backends}
  ports:
  - {name: http, port: 1, targetPort: secure}
  - {name: http-other-name, port: 2, targetPort: secure}
  - {name: http-uri, port: 3, targetPort: secure}
  - {name: http-other-uri, port: 4, targetPort: secure}
  - {name: http-system, port: 5, targetPort: secure}
  - {name: http-no-ca, port: 6, targetPort: secure}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: backends}
data: {ca.crt: {text:ca.crt}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: whole}
spec:
  targetRefs: [{group: "", kind: Service, name: own-tls}]
  validation:
    hostname: secure.test
    caCertificateRefs: [{group: "", kind: ConfigMap, name: backends}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: other-name}
spec:
  targetRefs: [{group: "", kind: Service, name: own-tls, sectionName: http-other-name}]
  validation:
    hostname: other.test
    caCertificateRefs: [{group: "", kind: ConfigMap, name: backends}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: uri}
spec:
  targetRefs: [{group: "", kind: Service, name: own-tls, sectionName: http-uri}]
  validation:
    hostname: other.test
    subjectAltNames: [{type: Hostname, hostname: "*.other.test"}, {type: URI, uri: "spiffe://partner.test/secure"}]
    caCertificateRefs: [{group: "", kind: ConfigMap, name: backends}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: other-uri}
spec:
  targetRefs: [{group: "", kind: Service, name: own-tls, sectionName: http-other-uri}]
  validation:
    hostname: secure.test
    subjectAltNames: [{type: URI, uri: "spiffe://partner.test/other"}]
    caCertificateRefs: [{group: "", kind: ConfigMap, name: backends}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: system}
spec:
  targetRefs: [{group: "", kind: Service, name: own-tls, sectionName: http-system}]
  validation:
    hostname: secure.test
    wellKnownCACertificates: System
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: no-ca}
spec:
  targetRefs: [{group: "", kind: Service, name: own-tls, sectionName: http-no-ca}]
  validation:
    hostname: secure.test
    caCertificateRefs: [{group: "", kind: ConfigMap, name: nothing}]
