# A mirror gets a percentage or a fraction. One without a ReferenceGrant is skipped, and the request is still served.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - backendRefs: [{name: web, port: 80}]
    filters:
    - type: RequestMirror
      requestMirror: {backendRef: {group: '', kind: Service, name: api, port: 80}, percent: 20}
    - type: RequestMirror
      requestMirror: {backendRef: {name: rpc, port: 80}, fraction: {numerator: 1, denominator: 3}}
    - type: RequestMirror
      requestMirror: {backendRef: {namespace: other, name: blog, port: 80}}
