# The headless Service of multi-cluster.sh, which replaces the names in capitals. Its port is opaque TCP.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  replicas: 2
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - {name: app, image: "BUSYBOX_IMAGE", command: [sh, -c, "echo $HOSTNAME in CLUSTER > /tmp/index.html; exec httpd -f -p 5432 -h /tmp"]}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp, port: 5432}]}
---
apiVersion: multicluster.x-k8s.io/v1alpha1
kind: ServiceExport
metadata: {name: db}
