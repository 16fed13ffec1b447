# A delegate inherits the settings of its root, and can only narrow its match. The second delegate is missing.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.test]
  gateways: [istio-edge]
  http:
  - {name: blog, match: [{uri: {prefix: /blog}}], delegate: {name: blog, namespace: other}, timeout: 5s}
  - {name: lost, match: [{uri: {prefix: /lost}}], delegate: {name: missing}}
  - {name: rest, route: [{destination: {host: web}}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: blog, namespace: other}
spec:
  http:
  - {name: feed, match: [{uri: {exact: /blog/feed}}], route: [{destination: {host: blog}}], timeout: 1s}
  - {name: wider, match: [{uri: {prefix: /admin}}], route: [{destination: {host: blog}}]}
  - {name: pages, route: [{destination: {host: blog}}]}
