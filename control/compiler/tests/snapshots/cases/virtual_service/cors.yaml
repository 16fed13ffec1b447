# A CORS policy configures the CORS filter for its route.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - match: [{uri: {prefix: /a}}]
    route: [{destination: {host: web}}]
    corsPolicy:
      allowOrigins: [{exact: 'https://a.test'}, {prefix: 'https://b.'}, {regex: 'https://.*\.c\.test'}]
      allowMethods: [GET, PUT]
      allowHeaders: [x-a, x-b]
      exposeHeaders: [x-c]
      maxAge: 1h
      allowCredentials: true
      unmatchedPreflights: IGNORE
  - match: [{uri: {prefix: /b}}]
    route: [{destination: {host: web}}]
    corsPolicy: {allowOrigin: ['https://old.test'], unmatchedPreflights: FORWARD}
  - route: [{destination: {host: web}}]
    corsPolicy: {allowOrigins: [{exact: '*'}], unmatchedPreflights: UNSPECIFIED}
