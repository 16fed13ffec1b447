# A TLSRoute chooses its backends by SNI. The second route lacks a ReferenceGrant.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: istio
  listeners: [{name: http, port: 80, protocol: HTTP}, {name: tls, port: 443, protocol: TLS, tls: {mode: Passthrough}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: db}
spec:
  parentRefs:
  - {group: gateway.networking.k8s.io, kind: Gateway, namespace: default, name: edge, sectionName: tls, port: 443}
  hostnames: ['*.db.test']
  rules:
  - name: all
    backendRefs: [{group: '', kind: Service, name: db, port: 5432, weight: 3}, {name: api, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: blog}
spec:
  parentRefs: [{name: edge}]
  hostnames: [blog.test]
  rules: [{backendRefs: [{namespace: other, name: blog, port: 80}]}]
