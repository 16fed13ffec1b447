# Compression, and a body limit. Envoy skips its buffer for streams.
apiVersion: meshstore.io/v1
kind: ProxySettings
metadata: {name: bodies}
spec:
  selector: {matchLabels: {meshstore.io/ingress-class: public}}
  compression: {algorithms: [brotli, gzip], minBytes: 100, contentTypes: [text/html]}
  maxRequestBodyBytes: 1024
