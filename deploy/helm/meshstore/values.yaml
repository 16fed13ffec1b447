# The image of servers, sidecars and gateways. Empty for meshstore:VERSION.
image: ""
# 1 or 3. It cannot be reduced later.
servers: 1
# Whether the workloads of a new mesh accept plaintext: permissive or strict. Later, apply a PeerAuthentication.
mtls: permissive
# Also inject sidecars by Istio's labels: istio-injection, istio.io/rev and sidecar.istio.io/inject.
istioInjection: false
# The class of the servers' volumes. Empty for the cluster's default.
storageClass: ""
