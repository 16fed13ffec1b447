# Two VirtualServices for one host do not conflict if no namespace gets both.
# The proxies in the namespace default get only the VirtualService that is exported to them.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: private, namespace: other}
spec:
  hosts: [blog]
  exportTo: [.]
  http: [{name: private, directResponse: {status: 201}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: exported, namespace: other}
spec:
  hosts: [blog]
  exportTo: [default]
  http: [{name: exported, directResponse: {status: 202}}]
