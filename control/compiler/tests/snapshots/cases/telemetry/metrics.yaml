# Metric overrides are in the metadata of the listeners of their side.
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: own}
spec:
  selector: {matchLabels: {app: web}}
  metrics:
  - overrides:
    - match: {metric: REQUEST_COUNT, mode: SERVER}
      tagOverrides: {operation: {value: request.url_path}, source_version: {operation: REMOVE}}
    - {match: {metric: REQUEST_SIZE}, disabled: true}
