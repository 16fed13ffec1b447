# Lets productpage keep keys in the mesh's store. It calls http://store.meshstore-system:2379 without credentials.
apiVersion: meshstore.io/v1
kind: StoreGrant
metadata:
  name: bookinfo
  namespace: istio-system
spec:
  prefix: /bookinfo/
  writers: [default/bookinfo-productpage]
