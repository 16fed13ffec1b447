# The default weight is 1. A backend with weight 0 gets no requests.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.test]
  rules:
  - backendRefs:
    - {group: '', kind: Service, name: web, port: 80, weight: 9}
    - {group: networking.istio.io, kind: Hostname, name: api.default.svc.cluster.local, port: 80}
    - {name: rpc, port: 80, weight: 0}
