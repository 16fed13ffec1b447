apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: deny-all}
spec: {selector: {matchLabels: {app: probed}}}
---
apiVersion: v1
kind: Service
metadata: {name: probed}
spec: {selector: {app: probed}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
# A container has only one readiness probe. The first one runs the servers of all four, and outlives them.
apiVersion: v1
kind: Pod
metadata: {name: probed, labels: {app: probed}}
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{name: tls, secret: {secretName: probed}}]
  containers:
  - name: http
    image: TOOLS_IMAGE
    command: [sh, -c, "/usr/local/bin/echo & echo $! >/tmp/pids; echo-basic & echo $! >>/tmp/pids; sleep 1d"]
    env: [{name: TLS_SERVER_CERT, value: /tls/tls.crt}, {name: TLS_SERVER_PRIVKEY, value: /tls/tls.key}]
    volumeMounts: [{name: tls, mountPath: /tls}]
    readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 5}
  - name: https
    image: TOOLS_IMAGE
    command: [sleep, 1d]
    readinessProbe: {httpGet: {port: 8443, scheme: HTTPS, path: /health}, periodSeconds: 1, timeoutSeconds: 5}
  - name: tcp
    image: TOOLS_IMAGE
    command: [sleep, 1d]
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, timeoutSeconds: 5}
  - name: grpc
    image: TOOLS_IMAGE
    command: [sleep, 1d]
    readinessProbe: {grpc: {port: 7070}, periodSeconds: 1, timeoutSeconds: 5}
