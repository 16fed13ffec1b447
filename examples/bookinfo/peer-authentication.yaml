# Every workload of the namespace accepts only mTLS: the connection of a caller without a certificate of this mesh
# is closed.
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata:
  name: default
spec:
  mtls:
    mode: STRICT
