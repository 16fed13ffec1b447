# The four services of Bookinfo.
#
# A Service names a group of workloads by their labels; each sidecar registers its workload with the labels it was
# started with. The port's name declares its protocol (http...), and targetPort says, by name, which port of a
# workload it maps to.
apiVersion: v1
kind: Service
metadata:
  name: productpage
  labels: {app: productpage, service: productpage}
spec:
  selector: {app: productpage}
  ports:
  - name: http
    port: 9080
    targetPort: http
---
apiVersion: v1
kind: Service
metadata:
  name: details
  labels: {app: details, service: details}
spec:
  selector: {app: details}
  ports:
  - name: http
    port: 9080
    targetPort: http
---
apiVersion: v1
kind: Service
metadata:
  name: reviews
  labels: {app: reviews, service: reviews}
spec:
  selector: {app: reviews}
  ports:
  - name: http
    port: 9080
    targetPort: http
---
apiVersion: v1
kind: Service
metadata:
  name: ratings
  labels: {app: ratings, service: ratings}
spec:
  selector: {app: ratings}
  ports:
  - name: http
    port: 9080
    targetPort: http
