# Without annotations, the defaults of ingress-nginx apply: a body of 1 MiB, an idle timeout of a minute, and three
# tries. The cluster loses its lbPolicy, which means round robin. An Envoy lacks the filters, so its route is closed.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
