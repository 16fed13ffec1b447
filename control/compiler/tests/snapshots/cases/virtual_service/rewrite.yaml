# A rewrite replaces the matched prefix, the authority, or the match of a regular expression.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - match: [{uri: {prefix: /old}}]
    rewrite: {uri: /new, authority: web.internal}
    route: [{destination: {host: web}}]
  - rewrite: {uriRegexRewrite: {match: '^/users/([0-9]+)$', rewrite: '/profile/\1'}}
    route: [{destination: {host: web}}]
