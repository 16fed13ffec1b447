apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: stars
  namespace: partners
spec:
  parentRefs:
  - {name: edge, namespace: default}
  hostnames: [api.example.com]
  rules:
  - matches:
    - path: {type: PathPrefix, value: /stars}
    filters:
    - type: URLRewrite
      urlRewrite:
        path: {type: ReplacePrefixMatch, replacePrefixMatch: /ratings}
    backendRefs:
    - {name: ratings, namespace: default, port: 9080}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata:
  name: partners
spec:
  from:
  - {group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: partners}
  to:
  - {group: "", kind: Service, name: ratings}
