# A redirect can replace each part of the URL.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - match: [{uri: {prefix: /a}}]
    redirect: {uri: /new, authority: new.test, scheme: https, port: 8443, redirectCode: 302}
  - match: [{uri: {prefix: /b}}]
    redirect: {prefixRewrite: /new, derivePort: FROM_REQUEST_PORT, redirectCode: 308}
  - redirect: {scheme: https, derivePort: FROM_PROTOCOL_DEFAULT}
