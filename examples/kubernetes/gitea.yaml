# Gitea and its database, for docs/start/tutorial-kubernetes.md. The manifests have no mesh-specific settings.
# To stay short, they have no volumes: a pod that is deleted loses its data.
apiVersion: v1
kind: ServiceAccount
metadata: {name: postgres}
---
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec:
  selector: {app: postgres}
  ports: [{name: tcp, port: 5432}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: postgres}
spec:
  selector: {matchLabels: {app: postgres}}
  template:
    metadata: {labels: {app: postgres}}
    spec:
      serviceAccountName: postgres
      containers:
      - name: postgres
        image: postgres:18
        # The mesh authenticates the database's clients.
        env: [{name: POSTGRES_HOST_AUTH_METHOD, value: trust}]
        ports: [{containerPort: 5432}]
        readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 2}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: gitea}
---
apiVersion: v1
kind: Service
metadata: {name: gitea}
spec:
  selector: {app: gitea}
  ports: [{name: http, port: 3000}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: gitea}
data:
  app.ini: |
    [server]
    ROOT_URL = http://localhost:8080/
    DISABLE_SSH = true
    [database]
    DB_TYPE = postgres
    HOST = postgres:5432
    NAME = postgres
    USER = postgres
    [session]
    PROVIDER = db
    [security]
    INSTALL_LOCK = true
