# A backend with weight 0 gets no request, but its open streams still have to pass its own check.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - backendRefs:
    - {name: web, port: 80}
    - name: web
      port: 80
      weight: 0
      filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: web, port: 80}}}]
