# Lets Patroni keep its leader lock in the mesh's store, and lets a load balancer read which instance is the primary.
# Both call http://store.meshstore-system:2379 without credentials.
apiVersion: meshstore.io/v1
kind: StoreGrant
metadata:
  name: patroni
  namespace: istio-system
spec:
  prefix: /service/
  writers: [db/patroni]
  readers: [web/haproxy]
  limits:
    bytes: 1048576
