# Access logs for a backend and for a file, of requests and of connections.
apiVersion: meshstore.io/v1
kind: TelemetryBackend
metadata: {name: otel}
spec:
  otlp: {endpoint: 'http://otel.test:4317'}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    extensionProviders:
    - {name: file, envoyFileAccessLog: {path: /var/log/access.log, logFormat: {labels: {status: '%RESPONSE_CODE%'}}}}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: own}
spec:
  selector: {matchLabels: {app: client}}
  accessLogging:
  - {providers: [{name: otel}], filter: {expression: response.code >= 400}}
  - {providers: [{name: file}]}
