ready:
- gateway:6443 GET https://shop.test/ => 200 v1
requests:
- gateway:6080 GET paths.ingress.test/a => 200 v1
- gateway:6080 GET paths.ingress.test/a/ => 200 v2
- gateway:6080 GET paths.ingress.test:1234/a/b?c => 200 v2 >host:paths.ingress.test:1234
- gateway:6080 GET paths.ingress.test/a/long => 200 v1
- gateway:6080 GET paths.ingress.test/ab => 200 v3
- gateway:6080 GET paths.ingress.test/A => 200 v3
- gateway:6080 GET paths.ingress.test/missing => 503
- gateway:6080 GET one.wild.ingress.test/ => 200 v2
- gateway:6080 GET two.labels.wild.ingress.test/ => 200 v3
- gateway:6080 GET wild.ingress.test/ => 200 v3
- gateway:6080 GET shop.test/ => 200 v1
- gateway:6443 GET https://shop.test/ http:2 => 200 v1 cert:shop <strict-transport-security
- gateway:6443 GET https://unknown.test/ => 200 v3 cert:other
- gateway:6443 GET https://shop.test/ sni:127.0.0.1 => 200 v1 cert:other
- gateway:6080 GET annotated.ingress.test/ => 503 upstreams:none
- request: gateway:6080 POST limited.ingress.test/ body:11 => 413
  difference: Envoy lacks the filters of single routes, so its route is closed.
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: {proxy}}
spec:
  controller: meshstore.io/ingress-controller
  parameters: {kind: ConfigMap, name: ingress-{proxy}, namespace: default, scope: Namespace}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ingress-{proxy}}
data: {http-port: "{port:6080}", https-port: "{port:6443}", default-ssl-certificate: ingress-default}
---
apiVersion: v1
kind: Secret
metadata: {name: ingress-default}
stringData: {tls.crt: {text:other.crt}, tls.key: {text:other.key}}
---
apiVersion: v1
kind: Secret
metadata: {name: ingress-shop}
stringData: {tls.crt: {text:shop.crt}, tls.key: {text:shop.key}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: {proxy}}
spec:
  ingressClassName: {proxy}
  defaultBackend: {service: {name: v3, port: {number: 80}}}
  tls: [{hosts: [shop.test], secretName: ingress-shop}]
  rules:
  - host: paths.ingress.test
    http:
      paths:
      - {path: /a, pathType: Prefix, backend: {service: {name: v2, port: {number: 80}}}}
      - {path: /a, pathType: Exact, backend: {service: {name: v1, port: {name: http}}}}
      - {path: /a/long/, pathType: Prefix, backend: {service: {name: v1, port: {number: 80}}}}
      - {path: /missing, pathType: Prefix, backend: {service: {name: missing, port: {number: 80}}}}
  - host: "*.wild.ingress.test"
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: v2, port: {number: 80}}}}]}
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: v1, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: annotated-{proxy}
  annotations: {kubernetes.io/ingress.class: {proxy}, nginx.ingress.kubernetes.io/auth-url: "http://login/"}
spec:
  rules:
  - host: annotated.ingress.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: v1, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: limited-{proxy}}
spec:
  ingressClassName: {proxy}
  rules:
  - host: limited.ingress.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: v1, port: {number: 80}}}}]}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: limited-{proxy}}
spec: {targetRefs: [{kind: Ingress, name: limited-{proxy}}], maxRequestBodyBytes: 10}
