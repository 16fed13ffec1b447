# The fields that Istio's chart `gateway` renders for the release istio-ROLE. The suite replaces ROLE.
apiVersion: v1
kind: ServiceAccount
metadata: {name: istio-ROLE}
---
apiVersion: v1
kind: Service
metadata: {name: istio-ROLE}
spec:
  type: LoadBalancer
  selector: {app: istio-ROLE, istio: ROLE}
  ports:
  - {name: status-port, port: 15021, targetPort: 15021}
  - {name: http2, port: 80, targetPort: 80}
  - {name: https, port: 443, targetPort: 443}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: istio-ROLE}
spec:
  selector:
    matchLabels: {app: istio-ROLE, istio: ROLE}
  template:
    metadata:
      labels: {app: istio-ROLE, istio: ROLE, sidecar.istio.io/inject: "true", istio.io/dataplane-mode: none}
      annotations:
        inject.istio.io/templates: gateway
        sidecar.istio.io/inject: "true"
        prometheus.io/scrape: "true"
        prometheus.io/port: "15020"
        prometheus.io/path: /stats/prometheus
    spec:
      serviceAccountName: istio-ROLE
      terminationGracePeriodSeconds: 30
      securityContext:
        sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "0"}]
      containers:
      - name: istio-proxy
        image: auto
        ports: [{name: http-envoy-prom, containerPort: 15090, protocol: TCP}]
        resources:
          requests: {cpu: 100m, memory: 128Mi}
          limits: {cpu: 2000m, memory: 1024Mi}
        securityContext:
          runAsUser: 1337
          runAsGroup: 1337
          runAsNonRoot: true
          privileged: false
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
