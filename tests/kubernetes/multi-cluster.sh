#!/usr/bin/env bash
# Two clusters as one mesh. run.sh starts it on the router of `cluster.sh link`, as `multi-cluster.sh BINARY`. CLUSTERS has their directories.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=default WORK=$CLUSTERS/work
. "$HERE/lib.sh"
mkdir -p "$WORK"
export XDG_STATE_HOME=$WORK/state
WEB=http://web.default.svc.clusterset.local/ DB=db.data.svc.clusterset.local EDGE=10.98.255.1

# These run a command or a function of lib.sh in one cluster.
east() { KUBE_DIR=$CLUSTERS/east KUBECONFIG=$CLUSTERS/east/state/router.conf "$@"; }
west() { KUBE_DIR=$CLUSTERS/west KUBECONFIG=$CLUSTERS/west/state/router.conf "$@"; }
data() { NAMESPACE=data "$@"; }
peering() { kubectl get clusterpeers; }
# shellcheck disable=SC2016 # The backticks are Markdown's.
example() { sed -n '/^```yaml '"$1"'/,/^```$/{/```/!p}' "$HERE/../../docs/concepts/multi-cluster-kubernetes.md"; } # NAME
addresses() { echo "$(k exec client -c app -- nslookup -type=a "$1" | grep -c '^Name:') addresses"; } # HOST
scale() { k scale deployment/web --replicas "$1"; eventually has_pods "$1"; } # REPLICAS
has_pods() { [[ $(k get pods -l app=web -o name | wc -l) == "$1" && $(k get pods -l app=web | grep -c 2/2) == "$1" ]]; } # COUNT
through_edge() { curl -sS -m 5 "http://$EDGE/"; }
metrics() { kubectl get --raw "/api/v1/namespaces/$SERVERS_NAMESPACE/pods/meshstore-0:2381/proxy/v1/prometheus/conditions"; }

# Both directions: the west has no pod of the Service, and the east names a pod of the west.
start_remote_load() {
  west start_load client remote "timeout 9 wget -qO- $WEB"
  east start_load client remote "timeout 9 wget -qO- http://db-0.west.$DB:5432/"
}
stop_remote_load() { west stop_load client remote; east stop_load client remote; }

book() {
  step "the page of the book"
  "$HERE/book.sh" "$MESHSTORE" two-clusters.md
}

headless() {
  step "the pods of a headless Service have names in both clusters, with sidecars and with the node agent"
  west "$MESHSTORE" install --set nodeAgent.enabled=true --set 'server.extraArgs=[--open-alert-metrics]'
  east create_namespace data meshstore.io/inject=enabled
  west create_namespace data meshstore.io/dataplane-mode=node
  for cluster in east west; do
    sed "s|BUSYBOX_IMAGE|$BUSYBOX_IMAGE|; s/CLUSTER/$cluster/" "$HERE/multi-cluster.yaml" | $cluster data k apply -f -
  done
  for pod in db-{0,1}.{east,west}; do
    east expect "${pod/./ in }" get client "http://$pod.$DB:5432/"
    west data expect "${pod/./ in }" get db-0 "http://$pod.$DB:5432/"
  done
  east check '4 addresses' addresses $DB
  east check 'only the instance db-1.west' "$MESHSTORE" mesh explain client db-1.west.$DB:5432
  east data expect Headless k get serviceimport db
  east data wait_for Ready serviceexport/db
  east data refused 'not the name of a peer' k annotate serviceexport db meshstore.io/export-to-peers=West
  west data expect 'from east' get db-0 $WEB
}

gateway() {
  step "a Gateway routes to an import"
  west k apply -f - <<<"{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: meshstore,
    addresses: [{value: $EDGE}], listeners: [{name: http, port: 80, protocol: HTTP}]}}"
  example route.yaml | west k apply -f -
  expect 'from east' through_edge
  west check 'in the cluster east, through its east-west gateway' "$MESHSTORE" mesh explain client web.default.svc.clusterset.local
}

failover() {
  step "each cluster's pods are scaled to zero and back"
  for cluster in east west; do $cluster start_load client failover "timeout 9 wget -qO- $WEB"; done
  west scale 2
  west expect 'from west' get client $WEB
  east scale 0
  east check 'from west' get client $WEB
  east scale 1
  east expect 'from east' get client $WEB
  west scale 0
  west check 'from east' get client $WEB
  west lacks MeshServiceWithoutEndpoints "$MESHSTORE" mesh alerts
  west expect 'web in east' "$MESHSTORE" mesh graph
  step "the pods and the gateways that the west uses are replaced"
  east k rollout restart deployment/web
  east k rollout status deployment/web
  east kubectl -n meshstore-east-west rollout restart deployment/east-west-gateway
  east eventually has_replaced_gateways
  for cluster in east west; do $cluster stop_load client failover; done
}

has_replaced_gateways() {
  kubectl -n meshstore-east-west rollout status deployment/east-west-gateway && lacks Terminating kubectl -n meshstore-east-west get pods
}

partition() {
  step "the link drops all packets"
  east start_load client local "timeout 9 wget -qO- $WEB"
  west expect 'peer="east",reason="Connected"} 1' metrics
  nft 'table ip cut { chain forward { type filter hook forward priority 0; drop; }; }'
  # The proxy gives this response without a connection attempt.
  expect 'no healthy upstream' through_edge
  west expect 503 get client $WEB
  east expect '2 addresses' addresses $DB
  west expect Unreachable peering
  west expect 'The peer east is unreachable' "$MESHSTORE" mesh alerts
  west check 'peer="east",reason="Unreachable"} 0' metrics
  step "the link returns"
  nft delete table ip cut
  west expect 'from east' get client $WEB
  east expect '4 addresses' addresses $DB
  for cluster in east west; do $cluster eventually lacks MeshPeer "$MESHSTORE" mesh alerts; done
  east stop_load client local
}

policy() {
  step "a policy admits a service account of one cluster, and refuses its namesake of the other"
  example policy.yaml | sed 's/mesh-[0-9a-f]*/cluster.local/' | east k apply -f -
  west expect 403 get client $WEB
  east check 'from east' get client $WEB
  example policy.yaml | sed "s/mesh-[0-9a-f]*/$(east field clusterpeer/west .spec.trustDomain)/" | east k apply -f -
  east expect 403 get client $WEB
  west check 'from east' get client $WEB
  east k delete authorizationpolicy web
}

# A client that is no proxy of the west, and so does not know of its own revocation.
with_stolen_key() {
  local host=80.web.default.west.peer
  curl -sSk -m 5 --cert "$WORK/batch/tls.crt" --key "$WORK/batch/tls.key" \
    --connect-to "$host:443:$(west field clusterpeer/east '.spec.servers[0]')" "https://$host/"
}

revocation() {
  step "a revocation in the west takes effect in the east"
  west "$MESHSTORE" identity issue default/batch --out "$WORK/batch"
  expect 'from east' with_stolen_key
  west "$MESHSTORE" identity revoke default/batch --reason test
  refused curl with_stolen_key
  west check 'from east' get client $WEB
}

# gRPC's status 12 is Unimplemented, and 7 is PermissionDenied.
exposure() {
  step "the load balancer exposes the peering handshake, and not the CA"
  grpc() { # METHOD
    printf '\0\0\0\0\0' | curl -sSki --http2 -m 5 -H 'content-type: application/grpc' --data-binary @- \
      --connect-to "::$(west field clusterpeer/east '.spec.servers[0]')" "https://servers.peer/$1"
  }
  check 'grpc-status: 7' grpc meshstore.federation.v1.PeeringTokens/Accept
  check 'grpc-status: 12' grpc istio.v1.auth.IstioCertificateService/CreateCertificate
}

rotation() {
  step "the peering survives a new CA in both clusters, and then the loss of a volume"
  start_remote_load
  for cluster in east west; do $cluster "$MESHSTORE" identity rotate; done
  east lose_volume 0
  east expect connected "$MESHSTORE" federation status
  east k rollout restart deployment/web
  east k rollout status deployment/web
  west expect Connected peering
  stop_remote_load
  refused curl with_stolen_key
}

removal() {
  step "the status names the step that fails"
  east "$MESHSTORE" federation manifest | east kubectl apply -f -
  east expect 'describes this cluster itself' kubectl get clusterpeer east -o wide
  east kubectl delete clusterpeers --all
  west expect Refused peering
  west expect '2 addresses' addresses $DB
  # An outage of the peer's servers does not bring its pods back.
  east kubectl -n "$SERVERS_NAMESPACE" scale statefulset/meshstore --replicas 0
  west expect Unreachable peering
  west check '2 addresses' addresses $DB
  east kubectl -n "$SERVERS_NAMESPACE" scale statefulset/meshstore --replicas 1
  east kubectl -n "$SERVERS_NAMESPACE" rollout status statefulset/meshstore
  west expect Refused peering
  west expect 503 get client $WEB
  east data eventually lacks west field serviceimport/db .status.clusters
  west kubectl patch clusterpeer east --type merge -p '{"spec": {"gateways": ["10.97.255.254:15443"]}}'
  west "$MESHSTORE" federation manifest | east kubectl apply -f -
  west expect GatewayUnreachable peering
  west kubectl patch clusterpeer east --type merge -p '{"spec": {"gateways": null}}'
  west expect '4 addresses' addresses $DB

  step "a token peers the running clusters again"
  for cluster in east west; do
    $cluster kubectl delete clusterpeers --all
    $cluster expect 'No peers' "$MESHSTORE" federation status
  done
  # Both remember the other's revocations, and so its name.
  east refused --trust-domain "$MESHSTORE" federation generate-token west
  east "$MESHSTORE" federation remove west
  west "$MESHSTORE" federation remove east
  east "$MESHSTORE" federation generate-token west | west "$MESHSTORE" federation join -
  west expect 'from east' get client http://web.default.east.mesh/

  step "the imports are deleted with the mesh"
  east "$MESHSTORE" uninstall --purge
  east eventually lacks web k get serviceimports
}

trap '(($? == 0)) || { east diagnose; west diagnose; } >&2' EXIT
for part in ${ONLY:-book headless gateway failover partition policy revocation exposure rotation removal}; do $part; done
step passed
