# An ExternalName has each port that an Ingress names.
apiVersion: v1
kind: Service
metadata: {name: bucket}
spec: {type: ExternalName, externalName: bucket.example.net}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: bucket, port: {number: 8000}}}}]}
