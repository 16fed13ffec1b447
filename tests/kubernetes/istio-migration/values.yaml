# The values of Istio's chart istio-discovery.
autoscaleEnabled: false
resources: {requests: {cpu: 100m, memory: 128Mi}}
# A stock Envoy lacks the filters that these three settings add. See also alpn.yaml.
env: {PILOT_ENABLE_METADATA_EXCHANGE: "false", PILOT_ENABLE_ALPN_FILTER: "false"}
telemetry: {enabled: false}
global:
  hub: istio
  tag: local
  # The image of the proxy has nft, and no iptables.
  nativeNftables: true
  proxy: {resources: {requests: {cpu: 30m, memory: 32Mi}}}
meshConfig: {defaultConfig: {concurrency: 1}}
