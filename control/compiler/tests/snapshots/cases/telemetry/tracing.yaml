# Spans go to the control plane. Envoy needs their names in its configuration.
apiVersion: meshstore.io/v1
kind: TelemetryBackend
metadata: {name: otel}
spec:
  otlp: {endpoint: 'http://otel.test:4317'}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: own}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  tracing:
  - randomSamplingPercentage: 50
    useRequestIdForTraceSampling: false
    customTags:
      agent: {header: {name: user-agent}}
      region: {literal: {value: eu}}
      path: {formatter: {value: '%REQ(:PATH)%'}}
      host: {environment: {name: HOSTNAME, defaultValue: unknown}}
