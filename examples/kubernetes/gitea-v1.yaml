# One version of Gitea, for docs/start/tutorial-kubernetes.md. It shows its version in the title of each page.
apiVersion: apps/v1
kind: Deployment
metadata: {name: gitea-v1}
spec:
  selector: {matchLabels: {app: gitea, version: v1}}
  template:
    metadata: {labels: {app: gitea, version: v1}}
    spec:
      serviceAccountName: gitea
      containers:
      - name: gitea
        image: docker.gitea.com/gitea:1.25-rootless
        # Gitea adds its secrets to its configuration file, so it needs a writable copy.
        command:
        - sh
        - -c
        - |
          { echo 'APP_NAME = Gitea v1'; cat /config/app.ini; } > /tmp/app.ini
          exec gitea web --config /tmp/app.ini --work-path /tmp/gitea
        ports: [{containerPort: 3000}]
        readinessProbe: {httpGet: {path: /api/healthz, port: 3000}, periodSeconds: 2}
        volumeMounts: [{name: config, mountPath: /config}]
      volumes: [{name: config, configMap: {name: gitea}}]
