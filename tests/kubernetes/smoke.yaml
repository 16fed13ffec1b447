# The applications of smoke.sh, which replaces the names in capitals.
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers:
  - name: app
    image: BUSYBOX_IMAGE
    command:
    - sh
    - -ec
    - |
      mkdir -p /tmp/www/cgi-bin; cd /tmp/www; echo web > index.html
      cat > cgi-bin/caller <<'SCRIPT'
      #!/bin/sh
      printf 'Content-Type: text/plain\r\n\r\n%s\n' "$HTTP_X_FORWARDED_CLIENT_CERT"
      SCRIPT
      chmod +x cgi-bin/caller; exec httpd -f -p 8080
    ports: [{name: http, containerPort: 8080}]
    readinessProbe: {httpGet: {path: /, port: http}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: http}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: client}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  serviceAccountName: client
  containers: [{name: app, image: "BUSYBOX_IMAGE", command: [sleep, 1d]}]
---
apiVersion: v1
kind: Pod
metadata: {name: plain, labels: {meshstore.io/inject: disabled}}
spec:
  containers:
  - {name: app, image: "BUSYBOX_IMAGE", command: [sh, -ec, "echo plain > /tmp/index.html; exec httpd -f -p 8080 -h /tmp"]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: once}
spec:
  template:
    spec:
      restartPolicy: Never
      initContainers:
      - {name: call, image: "BUSYBOX_IMAGE", command: [sh, -c, "until timeout 5 wget -qO- http://web/; do sleep 1; done"]}
      containers: [{name: app, image: "BUSYBOX_IMAGE", command: ["true"]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: meshstore
  addresses: [{type: IPAddress, value: GATEWAY_ADDRESS}]
  listeners: [{name: http, port: 80, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: edge}]
  rules: [{backendRefs: [{name: web, port: 80}]}]
