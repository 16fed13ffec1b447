# The header operations of several settings add up, and those of the most specific one run last.
apiVersion: meshstore.io/v1
kind: ProxySettings
metadata: {name: of-gateway}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  headers:
    request: {copy: [{from: x-a, to: x-b}], remove: [x-a], set: {x-c: c}}
    response: {add: {x-d: d}, setIfAbsent: {x-e: e}}
---
apiVersion: meshstore.io/v1
kind: ProxySettings
metadata: {name: of-mesh, namespace: istio-system}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  headers: {response: {remove: [x-powered-by]}}
