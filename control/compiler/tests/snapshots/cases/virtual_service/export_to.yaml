# A VirtualService that is private to another namespace changes no proxy in the namespace default.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: private, namespace: other}
spec:
  hosts: [blog]
  exportTo: [.]
  http: [{directResponse: {status: 201}}]
