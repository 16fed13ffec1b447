#!/usr/bin/env bash
# A service and its callers move from Istio to meshstore and back, under traffic and STRICT mTLS. Then Istio is removed.
# The steps are those of docs/migration/istio-kubernetes.md. README.md says how this Istio differs from a released one.
# run.sh starts it on node 1, as `istio-migration.sh BINARY`.
#
# The namespace `shop` has the service. `early` and `late` each have an allowed and a denied caller, and `late` also has
# Istio's gateway. `outside` is in no mesh: it calls the pods in plaintext, and the service through that gateway.
set -euo pipefail
shopt -s inherit_errexit
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=shop TIMEOUT=240
source "$HERE/lib.sh"
source "$HERE/day-two/traffic.sh"
FILES=$HERE/istio-migration CHARTS=$KUBE_TOOLS/istio REQUESTS=$KUBE_DIR/logs/requests.log
declare -A SIDECAR=([istio]=istio-proxy [meshstore]=meshstore-proxy)
declare -A LABELS=([istio]='istio-injection=enabled meshstore.io/inject-' [meshstore]='meshstore.io/inject=enabled istio-injection=disabled')

within() { NAMESPACE=$1 "${@:2}"; } # NAMESPACE COMMAND...
istio() { kubectl -n istio-system "$@"; }
pods_of() { kubectl -n "$1" get pods -l "app=$2" -o jsonpath='{.items[*].metadata.name}'; } # NAMESPACE APP
istio_ca() { istio get secret istio-ca-secret -o "go-template={{index .data \"$1\" | base64decode}}"; } # FILE

deploy_caller() { # NAME FLOW=URL...
  local flows=("${@:2}")
  FLOWS+=("${flows[@]%%=*}")
  k create serviceaccount "$1"
  k apply -f - <<YAML
apiVersion: apps/v1
kind: Deployment
metadata: {name: $1}
spec:
  selector: {matchLabels: {app: $1}}
  template:
    metadata: {labels: {app: $1}}
    spec:
      serviceAccountName: $1
      containers:
      - name: app
        image: $LOAD_IMAGE
        args: [/calls/$NAMESPACE-$1.log $(printf ', "%s"' "${flows[@]}")]
        resources: {requests: {cpu: 30m}}
        volumeMounts: [{name: calls, mountPath: /calls}]
      volumes: [{name: calls, hostPath: {path: $CALLS}}]
YAML
}

# Waits until the Deployments of a namespace are complete, and no pod has a time of deletion, which ends in Z.
await_pods() { # NAMESPACE
  kubectl -n "$1" rollout status --timeout "${TIMEOUT}s" deployment >/dev/null
  eventually lacks Z kubectl -n "$1" get pods -o jsonpath='{.items[*].metadata.deletionTimestamp}'
}

# Prints the sidecars of a namespace's applications, in the order of the alphabet.
sidecars() { # NAMESPACE
  kubectl -n "$1" get pods -l app -o jsonpath='{.items[*].spec.initContainers[*].name}' | grep -oE '\w+-proxy' | sort | paste -sd ' '
}

expect_sidecars() { # NAMESPACE MESH MESH
  await_pods "$1"
  [ "$(sidecars "$1")" = "${SIDECAR[$2]} ${SIDECAR[$3]}" ] || fail "the sidecars in $1 are: $(sidecars "$1")"
}

# shellcheck disable=SC2086 # Each entry has two labels.
relabel() { kubectl label namespace "$1" --overwrite ${LABELS[$2]}; } # NAMESPACE MESH

move() { # NAMESPACE MESH
  relabel "$1" "$2"
  kubectl -n "$1" rollout restart deployment
  expect_sidecars "$1" "$2" "$2"
}

# Leaves the service with one pod of each mesh.
move_one_pod() { # MESH
  relabel shop "$1"
  k delete "$(k get pods -l app=web -o name | sed -n 1p)"
  expect_sidecars shop istio meshstore
}

# Whether each allowed caller has reached each pod of the service on each port. server/main.go describes $REQUESTS.
have_all_met() { # TIME
  awk -v since="$1" -v callers="$(pods_of early client) $(pods_of late client)" -v servers="$(pods_of shop web)" '
    $1 >= since { met[$2, $3, $4] = 1 }
    END {
      split(callers, caller); split(servers, server); split("8080 7070 9090", port)
      for (c in caller) for (s in server) for (p in port) if (!((caller[c], server[s], port[p]) in met)) {
        print "\n" caller[c] " has not reached " server[s] ":" port[p]; status = 1
      }
      exit status
    }' "$REQUESTS"
}

# Fails if the service has got a request from a caller that is not allowed, or one without a client certificate. Port 9090
# must have no such header, which shows that it carries TCP. There, the policy on principals admits only mutual TLS.
check_requests() {
  awk '
    $4 == 9090 && $2 ~ /^client-/ && NF == 4 { next }
    $4 != 9090 && $2 ~ /^client-/ && /URI=spiffe:\/\/[^\/]+\/ns\/(early|late)\/sa\/client/ { next }
    $4 == 8080 && $2 ~ /^visitor-/ && /URI=spiffe:\/\/cluster.local\/ns\/late\/sa\/edge-istio/ { next }
    { print; exit 1 }' "$REQUESTS" || fail "the service must not get that request"
}

# Ends a step: all flows still work, and no call has failed since the previous step ended.
check_traffic() {
  local end
  TIMEOUT=60 eventually have_all_met "$(now)"
  end=$(now)
  TIMEOUT=30 eventually have_all_called "$end" .
  count_calls "$CHECKED" "$end" || fail "calls were lost, or have passed although they are denied"
  check_requests
  CHECKED=$end
  echo "$(awk '{ print $1 }' "$WORK/count") calls without a failure, after $SECONDS s"
}

# Each allowed caller calls each pod of the service by its address, with HTTP and with TCP.
# An HTTP call fails, even between Istio's own pods, unless its Host header names the headless Service.
check_pod_addresses() {
  local namespace pod address port
  for namespace in early late; do
    pod=$(pods_of $namespace client)
    for address in $(k get pods -l app=web -o jsonpath='{.items[*].status.podIP}'); do
      for port in 8080 9090; do
        kubectl -n $namespace exec "$pod" -c app -- timeout 10 wget -qO- -U "$pod" --header 'Host: all.shop' "http://$address:$port" ||
          fail "$pod cannot call $address:$port"
      done
    done
  done
}

# The version of each object that both meshes read, or that one of them writes.
versions() {
  local kinds
  kinds=$(kubectl api-resources -o name | grep -E '\.istio\.io$|\.gateway\.networking\.k8s\.io$|webhookconfigurations' | paste -sd ,)
  # Some of istiod's leader elections renew their ConfigMaps all the time.
  kubectl get -A "$kinds,customresourcedefinitions,configmaps,namespaces,services,deployments" --no-headers \
    -o 'custom-columns=:kind,:metadata.namespace,:metadata.name,:metadata.resourceVersion,:metadata.annotations.control-plane\.alpha\.kubernetes\.io/leader' |
    grep -v holderIdentity | tr -s ' '
}

# A fight between two controllers would change an object again and again.
check_no_fight() {
  versions >"$WORK/before"
  sleep 30
  versions | diff "$WORK/before" - || fail "these objects have changed by themselves"
  echo "$(wc -l <"$WORK/before") objects have not changed"
}

# Prints the field managers of each resource in a namespace.
writers() { # NAMESPACE
  kubectl -n "$1" get authorizationpolicies,virtualservices,destinationrules,gtw,httproutes,services \
    -o jsonpath='{range .items[*]}{.kind}/{.metadata.name}: {.metadata.managedFields[*].manager}{"\n"}{end}'
}

check_left_alone() { lacks meshstore writers "$1" >"$WORK/writers" || fail "meshstore has written in $1: $(<"$WORK/writers")"; } # NAMESPACE

# Istio supports tunnels by POST, and meshstore does not.
apply_unsupported() { # NAMESPACE
  kubectl -n "$1" apply -f - <<<'{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: tunnel},
    spec: {host: proxy.example.com, exportTo: [.], trafficPolicy: {tunnel: {protocol: POST, targetHost: example.com, targetPort: 443}}}}'
}

upgrade_istio() { helm upgrade istiod "$CHARTS/istio-discovery" --namespace istio-system --reuse-values "$@" >/dev/null; } # FLAG...
active_ca() { "$MESHSTORE" identity rotate --status | grep -w active; }
mesh_config() { "$MESHSTORE" mesh get configmap istio -n istio-system -o yaml; }
doctor() { "$MESHSTORE" doctor; }

# Prints the transport socket that istiod has chosen for each endpoint of the service, as a caller's Envoy has it.
istiod_choice() {
  kubectl -n late exec deployment/client -c istio-proxy -- pilot-agent request GET 'config_dump?include_eds&resource=dynamic_endpoint_configs' |
    awk '/"cluster_name"/ { cluster = $2 } /"address": "/ { address = $2 } /"tlsMode"/ && cluster ~ /8080\|\|web\.shop/ { print address, $2 }' | tr -d '",'
}

clean_up() {
  local status=$? namespace
  set +e
  if ((status)); then
    kubectl get pods -A -o wide
    for namespace in istio-system "$SERVERS_NAMESPACE" shop early late; do
      kubectl -n "$namespace" logs -l 'app!=none' --all-containers --prefix --timestamps --ignore-errors --tail=-1
    done >"$KUBE_DIR/logs/pods.log"
  fi >&2
  rm -rf "$WORK"
  exit $status
}

WORK=$(mktemp -d)
export XDG_STATE_HOME=$WORK
trap clean_up EXIT
mkdir -p "$CALLS"
tolerate ''

step "Istio serves the traffic"
helm install istio-base "$CHARTS/base" --namespace istio-system --create-namespace >/dev/null
helm install istiod "$CHARTS/istio-discovery" --namespace istio-system -f "$FILES/values.yaml" --wait >/dev/null
eventually kubectl apply -f "$FILES/alpn.yaml"
for name in shop early late; do create_namespace $name istio-injection=enabled; done
create_namespace outside
expect istio-proxy k run dry --image "$LOAD_IMAGE" --dry-run=server -o jsonpath='{.spec.initContainers[*].name}'
sed "s|SERVER_IMAGE|$SERVER_IMAGE|; s|LOGS|$KUBE_DIR/logs|" "$FILES/shop.yaml" | kubectl apply -f -
expect_sidecars shop istio istio
within late wait_for Programmed gtw/edge
await_pods late
for name in early late; do
  within $name deploy_caller client "$name-http=http://web.shop:8080" "$name-grpc=grpc://web.shop:7070" "$name-tcp=tcp://web.shop:9090"
  within $name deploy_caller intruder "$name-denied-http=denied://web.shop:8080" "$name-denied-tcp=closed://web.shop:9090"
done
within outside deploy_caller plaintext plaintext-{http=plaintext://all.shop:8080,tcp=plaintext://all.shop:9090}
within outside deploy_caller visitor gateway=http://edge-istio.late:80
for name in early late; do expect_sidecars $name istio istio; done
await_pods outside
CHECKED=0
check_traffic
check_pod_addresses

step "meshstore is installed beside Istio"
apply_unsupported late
# Without the EnvoyFilter of alpn.yaml, the installation would not need the last flag.
"$MESHSTORE" install --image "$MESHSTORE_IMAGE" -f "$HERE/small-requests.yaml" --accept-ignored
doctor | tee "$WORK/doctor"
for fix in 'meshstore identity csr' meshConfig.trustDomainAliases; do check "$fix" cat "$WORK/doctor"; done
TRUST_DOMAIN=$(grep -om1 'mesh-[0-9a-f]\{12\}' "$WORK/doctor")
check_traffic

step "Istio's root signs meshstore's CA"
istio_ca ca-cert.pem >"$WORK/istio-root.pem"
"$MESHSTORE" identity csr >"$WORK/mesh.csr"
openssl x509 -req -in "$WORK/mesh.csr" -copy_extensions copy -CA "$WORK/istio-root.pem" -CAkey <(istio_ca ca-key.pem) -days 730 -out "$WORK/mesh.pem"
"$MESHSTORE" identity rotate --cert-chain "$WORK/mesh.pem" --root-cert "$WORK/istio-root.pem"
expect O=cluster.local active_ca
eventually lacks 'meshstore identity csr' doctor

step "the meshes trust each other, and doctor names what is missing until then"
upgrade_istio --set-file "meshConfig.caCertificates[0].pem=$WORK/istio-root.pem" --set 'meshConfig.trustDomainAliases={cluster.local}'
refused "does not accept this mesh's trust domain $TRUST_DOMAIN" doctor
upgrade_istio --set "meshConfig.trustDomainAliases={cluster.local,$TRUST_DOMAIN}" --set 'meshConfig.accessLogFormat=%FILTER_STATE(a)%'
refused 'is not in effect' doctor
check 'stopped by ConfigMap istio-system/istio' "$MESHSTORE" mesh analyze
upgrade_istio --set meshConfig.accessLogFormat=
expect "trust each other's workloads" doctor
doctor
check_traffic

step "meshstore leaves Istio's namespaces alone"
# The first installation may have ended before the servers knew of Istio. An upgrade has to work afterwards, too.
"$MESHSTORE" install --accept-ignored
kubectl -n late delete destinationrule tunnel
apply_unsupported late >"$WORK/admission" 2>&1 || fail "Istio's namespace must admit Istio's YAML: $(<"$WORK/admission")"
check Warning grep POST "$WORK/admission"
refused POST apply_unsupported istio-system
check 'Namespace late: its move from Istio is stopped by DestinationRule late/tunnel' "$MESHSTORE" mesh analyze
check 'Namespace shop: its move from Istio is stopped by EnvoyFilter istio-system/alpn' "$MESHSTORE" mesh analyze
check_no_fight
for name in shop early late; do check_left_alone $name; done

step "a pod cannot get both sidecars"
create_namespace both istio-injection=enabled meshstore.io/inject=enabled
refused istio-injection kubectl -n both run dry --image "$LOAD_IMAGE" --dry-run=server
kubectl delete namespace both

step "the first callers move"
move early meshstore
refused POST apply_unsupported early
check_traffic

step "the service has a pod of each mesh"
move_one_pod meshstore
check_traffic
check_pod_addresses
for address in $(k get pods -l app=web -o jsonpath='{.items[*].status.podIP}'); do check "$address istio" istiod_choice; done

step "both meshes write statuses, and do not fight"
kubectl -n early apply -f - <<<'{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: meshstore, listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]}}'
within early wait_for Programmed gtw/edge
await_pods early
for route in web alias; do
  for controller in istio.io meshstore; do expect $controller field httproute/$route '.status.parents[*].controllerName'; done
done
expect meshstore writers shop
check_no_fight
check_left_alone late
kubectl -n early delete gtw edge
check_traffic

step "the service moves"
move shop meshstore
check_traffic

step "a policy of the moved service sees the clients of Istio's gateway"
k apply -f - <<<"{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: private}, spec: {action: DENY, rules: [{
  from: [{source: {remoteIpBlocks: [$(kubectl -n outside get pods -l app=visitor -o jsonpath='{.items[0].status.podIP}')]}}],
  to: [{operation: {ports: ['8080'], paths: [/private]}}]}]}}"
check 'label that namespace meshstore.io/trusted=true' "$MESHSTORE" mesh analyze
kubectl label namespace late meshstore.io/trusted=true
expect 403 kubectl -n outside exec deployment/visitor -- wget -qO- -U visitor-0 http://edge-istio.late/private
k delete authorizationpolicy private

step "the service moves back"
move_one_pod istio
check_traffic
move shop istio
check_traffic

step "the callers move back"
move early istio
check_traffic

step "everything moves, the service first"
move shop meshstore
check_traffic
kubectl -n outside delete deployment visitor --cascade=foreground
unset 'FLOWS[-1]'
kubectl -n late delete gtw/edge destinationrule/tunnel
move early meshstore
kubectl delete -f "$FILES/alpn.yaml"
expect 'Namespace late: nothing stops its move' "$MESHSTORE" mesh analyze
move late meshstore
check_traffic

step "Istio is removed, and the MeshConfig stays"
istio annotate configmap istio helm.sh/resource-policy=keep
# Only an upgrade honours that annotation on the live object. It takes the ConfigMap out of the release.
upgrade_istio --set configMap=false
helm uninstall istiod --namespace istio-system --wait
kubectl delete validatingwebhookconfiguration istiod-default-validator --ignore-not-found
move shop meshstore
check caCertificates mesh_config
check_traffic

step "the trust in Istio's root ends"
istio patch configmap istio -p '{"data": {"mesh": "{}"}}'
eventually lacks caCertificates mesh_config
"$MESHSTORE" identity rotate --self-signed
expect self-signed active_ca
istio delete secret istio-ca-secret
# The exit status says nothing here, because doctor reports the calls of the denied callers as an error.
doctor >"$WORK/doctor" || true
check 'Errors: ' cat "$WORK/doctor"
lacks Istio cat "$WORK/doctor" || fail "doctor still checks the trust"
check_traffic
