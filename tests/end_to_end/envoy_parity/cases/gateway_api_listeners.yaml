# A proxy serves one Gateway, and another file has one, too.
alone: true
ready:
- gateway:81 GET any.test/ => 200
- gateway:443 GET https://shop.test/ => 200
- gateway:444 GET https://shop.test/ cert:alice => 200
- gateway:445 GET https://shop.test/ => 200
- gateway:9000 GET any.test/ => 200
requests:
# Hostnames
- gateway:81 GET any.test/ => 200 v1
- gateway:81 GET zone.test/ => 200 v1
- gateway:81 GET a.b.zone.test/wide => 200 v2
- gateway:81 GET a.zone.test/ => 404
- gateway:81 GET named.zone.test/wide/long => 200 v3
- gateway:81 GET named.zone.test/fallback => 200 v2
- gateway:81 GET empty.zone.test/wide => 404
- gateway:81 GET outside.test/wide => 200 v1
# allowedRoutes, listener sets, targetRefs
- gateway:81 GET teams.test/blue => 302
- gateway:81 GET teams.test/red => 404
- gateway:81 GET any.test/blue => 200 v1
- gateway:81 GET set.test/ => 200 v3
- gateway:81 GET unwanted.test/ => 200 v1
- gateway:81 GET any.test/denied => 403
# HTTPS
- gateway:443 GET https://shop.test/ => 200 v1 cert:shop
- gateway:443 GET https://other.test/ http:2 => 200 v1 cert:other
- gateway:443 GET https://other.test/ sni:shop.test => 421
- gateway:443 GET https://unknown.test/ sni:shop.test => 404
- gateway:443 GET https://bob.test/ => closed
- gateway:444 GET https://shop.test/ cert:alice => 200 v1
- gateway:444 GET https://shop.test/ cert:untrusted => closed
- gateway:444 GET https://shop.test/ => closed
- gateway:445 GET https://shop.test/ cert:untrusted => 200 v1
- gateway:445 GET https://shop.test/ => 200 v1
- gateway:445 GET https://other.test/ => 200 cert:other
# The Gateway's client certificate for a backend
- gateway:81 GET backend.test/ => 200 secure
- GET partner/ => 200 secure
# TLSRoute and TCPRoute
- gateway:443 GET https://secure.test/ => 200 secure cert:secure
- gateway:443 GET https://alice.test/ => 200 v2 cert:alice
- gateway:443 GET https://unrouted.test/ => closed
- 40x gateway:9000 GET any.test/ => 200 v1|v2
- gateway:9001 GET any.test/ => closed
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: {proxy}}
spec:
  gatewayClassName: meshstore
  addresses: [{value: 127.0.0.1}]
  allowedListeners: {namespaces: {from: Same}}
  tls:
    backend: {clientCertificateRef: {name: alice}}
    frontend:
      default: {validation: {caCertificateRefs: &ca [{group: "", kind: ConfigMap, name: clients}]}}
      perPort:
      - {port: {port:443}, tls: {}}
      - {port: {port:445}, tls: {validation: {caCertificateRefs: *ca, mode: AllowInsecureFallback}}}
  listeners:
  - {name: any, port: {port:81}, protocol: HTTP}
  - {name: zone, port: {port:81}, protocol: HTTP, hostname: "*.zone.test"}
  - {name: empty, port: {port:81}, protocol: HTTP, hostname: empty.zone.test}
  - name: teams
    port: {port:81}
    protocol: HTTP
    hostname: teams.test
    allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {edge: allowed}}}}
  - {name: shop, port: {port:443}, protocol: HTTPS, hostname: shop.test, tls: {certificateRefs: [{name: shop}]}}
  - {name: granted, port: {port:443}, protocol: HTTPS, hostname: other.test, tls: {certificateRefs: [{name: other, namespace: blue}]}}
  - {name: not-granted, port: {port:443}, protocol: HTTPS, hostname: bob.test, tls: {certificateRefs: [{name: bob, namespace: blue}]}}
  - {name: passthrough, port: {port:443}, protocol: TLS, tls: {mode: Passthrough}}
  - {name: terminated, port: {port:443}, protocol: TLS, hostname: alice.test, tls: {mode: Terminate, certificateRefs: [{name: alice}]}}
  - {name: mutual, port: {port:444}, protocol: HTTPS, tls: {certificateRefs: [{name: shop}]}}
  - {name: fallback, port: {port:445}, protocol: HTTPS, tls: {certificateRefs: [{name: shop}, {name: other, namespace: blue}]}}
  - {name: tcp, port: {port:9000}, protocol: TCP}
  - {name: broken, port: {port:9001}, protocol: TCP}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: all-{proxy}}
spec:
  parentRefs:
  - {name: {proxy}, sectionName: any}
  - {name: {proxy}, port: {port:443}}
  - {name: {proxy}, port: {port:444}}
  - {name: {proxy}, port: {port:445}}
  rules: [{backendRefs: [{name: v1, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: wide}
spec:
  parentRefs: [{name: ours, sectionName: zone}, {name: envoy, sectionName: zone}]
  hostnames: ["*.test"]
  rules:
  - matches: [{path: {value: /wide}}, {path: {value: /wide/long}}, {path: {value: /fallback}}]
    backendRefs: [{name: v2, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: named}
spec:
  parentRefs: [{name: ours, sectionName: zone}, {name: envoy, sectionName: zone}]
  hostnames: [named.zone.test, empty.zone.test, outside.test]
  rules: [{matches: [{path: {value: /wide}}], backendRefs: [{name: v3, port: 80}]}]
---
apiVersion: v1
kind: Namespace
metadata: {name: blue, labels: {edge: allowed}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: team, namespace: blue}
spec:
  parentRefs: [{name: ours, namespace: default}, {name: envoy, namespace: default}]
  rules: [{matches: [{path: {value: /blue}}], filters: [{type: RequestRedirect, requestRedirect: {hostname: blue.test}}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: team, namespace: red}
spec:
  parentRefs: [{name: ours, namespace: default}, {name: envoy, namespace: default}]
  rules: [{matches: [{path: {value: /red}}], filters: [{type: RequestRedirect, requestRedirect: {hostname: red.test}}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: {proxy}}
spec:
  parentRef: {name: {proxy}}
  listeners:
  - {name: free, port: {port:81}, protocol: HTTP, hostname: set.test}
  - {name: taken, port: {port:81}, protocol: HTTP, hostname: empty.zone.test}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: {proxy}, namespace: red}
spec:
  parentRef: {name: {proxy}, namespace: default}
  listeners: [{name: unwanted, port: {port:81}, protocol: HTTP, hostname: unwanted.test}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: set}
spec:
  parentRefs: [{kind: ListenerSet, name: ours}, {kind: ListenerSet, name: envoy}]
  rules: [{backendRefs: [{name: v3, port: 80}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: {proxy}}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: {proxy}}]
  action: DENY
  rules: [{to: [{operation: {paths: [/denied], ports: ["{port:81}"]}}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: passthrough}
spec:
  parentRefs: [{name: ours}, {name: envoy}]
  hostnames: [secure.test]
  rules: [{backendRefs: [{group: networking.istio.io, kind: Hostname, name: secure.test, port: 443}]}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: secure}
spec:
  hosts: [secure.test]
  resolution: STATIC
  ports: [{number: 443, name: tls, protocol: TLS, targetPort: {secure}}]
  endpoints: [{address: 127.0.0.1}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
# The TCPRoute `second` attaches to its listener, too. Of routes of the same age, the first name wins.
metadata: {name: alice}
spec:
  parentRefs: [{name: ours}, {name: envoy}]
  hostnames: [alice.test]
  rules: [{backendRefs: [{name: v2, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: first}
spec:
  parentRefs: [{name: ours, sectionName: tcp}, {name: envoy, sectionName: tcp}]
  rules: [{backendRefs: [{name: v1, port: 80}, {name: v2, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: second}
spec:
  parentRefs: [{name: ours}, {name: envoy}]
  rules: [{backendRefs: [{name: nobody, port: 80}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: partner}
spec:
  parentRefs: [{name: ours, sectionName: any}, {name: envoy, sectionName: any}]
  hostnames: [backend.test]
  rules: [{backendRefs: [{name: partner, port: 443}]}]
---
apiVersion: v1
kind: Service
metadata: {name: partner}
spec: {selector: {app: backends}, ports: [{name: http, port: 80, targetPort: secure}, {name: https, port: 443, targetPort: secure}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: partner}
spec:
  targetRefs: [{group: "", kind: Service, name: partner}]
  validation: {hostname: secure.test, caCertificateRefs: [{group: "", kind: ConfigMap, name: clients}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: certificate, namespace: blue}
spec:
  from: [{group: gateway.networking.k8s.io, kind: Gateway, namespace: default}]
  to: [{group: "", kind: Secret, name: other}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: clients}
data: {ca.crt: {text:ca.crt}}
---
apiVersion: v1
kind: Secret
metadata: {name: shop}
stringData: {tls.crt: {text:shop.crt}, tls.key: {text:shop.key}}
---
apiVersion: v1
kind: Secret
metadata: {name: alice}
stringData: {tls.crt: {text:alice.crt}, tls.key: {text:alice.key}}
---
apiVersion: v1
kind: Secret
metadata: {name: other, namespace: blue}
stringData: {tls.crt: {text:other.crt}, tls.key: {text:other.key}}
---
apiVersion: v1
kind: Secret
metadata: {name: bob, namespace: blue}
stringData: {tls.crt: {text:bob.crt}, tls.key: {text:bob.key}}
