# A missing Service or port gets status 503. So does a backend that is not a Service.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  defaultBackend: {resource: {apiGroup: example.com, kind: Bucket, name: a, scope: Namespace, namespace: default}}
  rules:
  - host: shop.test
    http:
      paths:
      - {path: /service, pathType: Exact, backend: {service: {name: missing, port: {number: 80}}}}
      - {path: /port, pathType: Exact, backend: {service: {name: web, port: {name: admin}}}}
      - path: /bucket
        pathType: Exact
        backend: {resource: {apiGroup: example.com, kind: Bucket, name: b, scope: Namespace, namespace: default}}
