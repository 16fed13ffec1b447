# Traces each request, so that the dashboard shows its waterfall. The backend is a file in the server's data directory,
# so no collector is needed.
apiVersion: meshstore.io/v1
kind: TelemetryBackend
metadata:
  name: traces
spec:
  file: {path: traces.json}
  signals: [traces]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata:
  name: tracing
spec:
  tracing:
  - providers: [{name: traces}]
    randomSamplingPercentage: 100
