apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: two-parents}
spec:
  parentRefs: [{name: edge, sectionName: http}, {name: foreign}]
  hostnames: [two-parents.example]
  rules: [{backendRefs: [{name: web, port: 80}]}]
