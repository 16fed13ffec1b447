# A request has only one password, so a route with two different files is closed.
# A condition says so.
apiVersion: v1
kind: Secret
metadata: {name: admins}
stringData:
  auth: bob:$apr1$5N/fa0CG$LJljLtSh1DZaLN1LJW0jO.
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - backendRefs: [{name: web, port: 80}]
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: users}
spec:
  targetRefs: [{kind: HTTPRoute, name: shop}]
  basicAuth: {secretName: users}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: admins}
spec:
  targetRefs: [{kind: HTTPRoute, name: shop}]
  basicAuth: {secretName: admins}
