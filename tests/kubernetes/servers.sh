#!/usr/bin/env bash
# The Helm chart, three servers and lost volumes, on the cluster of KUBECONFIG. run.sh starts it, as `servers.sh BINARY`.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") TIMEOUT=120
. "$HERE/lib.sh"
CHART=$HERE/../../deploy/helm/meshstore

on() { system exec "meshstore-$1" -- meshstore "${@:2}"; } # ORDINAL ARGUMENT...
chart() { helm "$1" meshstore "$CHART" --namespace meshstore-system "${@:2}"; } # COMMAND FLAG...
roots() { system get configmap meshstore-trust-bundle -o jsonpath='{.data.ca\.crt}'; }
members() { on 1 store member list; }
has_three_voters() { [[ $(members | wc -l) == 3 && $(members | grep -c ', false$') == 3 ]]; }
# Three voters have the first mesh with its data, and working credentials.
expect_same_mesh() {
  for ordinal in 0 1 2; do
    expect True system get pod "meshstore-$ordinal" -o jsonpath='{.status.conditions[?(@.type=="Ready")].status}'
    expect kept on $ordinal get marker
    expect early on $ordinal mesh status
  done
  eventually has_three_voters
  [ "$(roots)" = "$first_roots" ] || fail "the mesh has other roots"
}
expect_one_member() {
  eventually lacks meshstore-1 on 0 store member list
  expect kept on 0 get marker
}
start_pod() { # NAME
  expect created kubectl -n meshstore-servers run "$1" --image "${BUSYBOX_IMAGE:-busybox:1.37}" --command -- sleep 1d
  kubectl -n meshstore-servers wait --timeout "${TIMEOUT}s" --for condition=Ready "pod/$1"
}
trap '(($? == 0)) || { system get pods,pvc -o wide; system logs -l app.kubernetes.io/name=meshstore --prefix --tail 40; } >&2' EXIT

step "the chart has the objects of meshstore install"
# One object a line. Helm creates the namespace, and install prints only the missing CRDs.
objects() {
  kubectl label --local -f - compared=true -o jsonpath='{@}{"\n"}' | grep -vE '"kind":"(Namespace|CustomResourceDefinition)"' | sort
}
compare() { # VALUES FLAG...
  local ours helms
  ours=$("$MESHSTORE" install --dry-run -f "$HERE/chart/values.yaml" "${@:2}" | objects)
  helms=$(chart template -f "$HERE/chart/values.yaml" --set "$1" | objects)
  diff <(echo "$ours") <(echo "$helms") || fail "the chart differs with $1"
}
compare mtls=permissive --mtls permissive
compare image=example.com/m:1,servers=3,mtls=strict,istioInjection=true,storageClass=fast,sidecar.resources.limits.cpu=null \
  --image example.com/m:1 --servers 3 --mtls strict --istio-injection --storage-class fast --set sidecar.resources.limits.cpu=null

step "Helm installs one server"
chart install --create-namespace --set "image=$MESHSTORE_IMAGE,mtls=permissive" --wait --timeout "${TIMEOUT}s"
expect CERTIFICATE roots
on 0 mesh status
apply_invalid() { kubectl apply --dry-run=server -f - <<<'{apiVersion: meshstore.io/v1, kind: RateLimit, metadata: {name: a}, spec: {b: 1}}'; }
expect validate.meshstore.io apply_invalid
refused 'helm upgrade' "$MESHSTORE" install
refused 'installed mesh, set mtls=permissive' chart upgrade --set "image=$MESHSTORE_IMAGE"
first_roots=$(roots)
on 0 put marker kept
create_namespace meshstore-servers meshstore.io/inject=enabled
start_pod early

step "a rollback from three servers to one keeps the data"
chart upgrade --reuse-values --set servers=3 --wait --timeout "${TIMEOUT}s"
expect_same_mesh
helm rollback meshstore 1 --namespace meshstore-system
expect_one_member
start_pod rolled-back

step "the volumes of the two removed servers form no second cluster"
on 0 put marker kept-alone
chart upgrade --reuse-values --set servers=3 --wait --timeout "${TIMEOUT}s"
expect_same_mesh
check kept-alone on 2 get marker

step "the servers adopt a key-encryption key, which also encrypts the Secret"
secret_value() { system get secret meshstore-ca -o jsonpath="{.data.$1}" | base64 -d | tr -d '\0'; } # KEY
use_keys() { chart upgrade --reuse-values --set "kek.volume.secret.secretName=kek,kek.files={$1}" --wait --timeout 300s; } # FILES
lacks meshstore-sealed secret_value shared-secret
# In production the volume is that of a CSI driver, so that the key is not beside the Secret.
system create secret generic kek --from-literal "old=$(openssl rand -base64 32)" --from-literal "new=$(openssl rand -base64 32)"
use_keys old
expect_same_mesh
for key in shared-secret 'issuing-key\.der'; do expect meshstore-sealed secret_value "$key"; done
expect 'key from outside' on 0 doctor
if is_own_cluster; then
  read -ra volumes <<<"$(kubectl get persistentvolumes -o jsonpath='{..hostPath.path}')"
  check data.stale/ca find "${volumes[@]}" -name shared.key.sealed
  found=$(find "${volumes[@]}" -name ca.kek -o -name admin.key)
  [ -z "$found" ] || fail "the volumes still have keys: $found"
fi

step "the key is rotated, and the steps below need it"
use_keys new,old
use_keys new
expect_same_mesh

step "the last of three volumes keeps the data"
system delete persistentvolumeclaim data-meshstore-{0,1} --wait=false
system delete pod meshstore-{0,1}
provide_volume; provide_volume
expect_same_mesh

step "all three volumes are lost"
system delete persistentvolumeclaim --all --wait=false
system delete pod --all
provide_volume; provide_volume; provide_volume
eventually on 0 put marker kept
expect_same_mesh

step "applications are refused until the loss is accepted"
expect MeshStoreDataLost on 1 mesh alerts
backup() { "$MESHSTORE" backup "$(mktemp -d)" --keep 1 --passphrase-file <(echo a passphrase of the test) 2>&1; }
expect 'no backup is taken' backup
if [ "${ETCDCTL_IMAGE:-}" ]; then
  on 0 put /app/color blue
  "$MESHSTORE" mesh apply -f - <<<'{apiVersion: meshstore.io/v1, kind: StoreGrant, metadata: {name: app, namespace: istio-system}, spec: {prefix: /app/, readers: [meshstore-servers/default]}}'
  kubectl -n meshstore-servers run etcdctl --image "$ETCDCTL_IMAGE" --command -- sleep 1d
  read_color() { kubectl -n meshstore-servers exec etcdctl -c etcdctl -- etcdctl --endpoints store.meshstore-system:2379 get /app/color 2>&1; }
  expect accept-loss read_color
  on 0 store accept-loss
  expect blue read_color
else
  on 0 store accept-loss
  skip_step "install etcdctl, or set ETCDCTL_IMAGE"
fi
eventually lacks MeshStoreDataLost on 1 mesh alerts

step "with a wrong key, an empty volume makes no mesh and leaves the Secret alone"
system scale statefulset/meshstore --replicas 0
system delete persistentvolumeclaim --all
checkpoint=$(system get secret meshstore-ca -o jsonpath='{.metadata.resourceVersion}')
provide_volume
chart upgrade --reuse-values --set 'servers=1,kek.files={old}' --force-conflicts
expect 'is missing or wrong' system logs meshstore-0
check "$checkpoint" system get secret meshstore-ca -o jsonpath='{.metadata.resourceVersion}'

step "without the Secret, an empty volume does not make a second mesh"
system scale statefulset/meshstore --replicas 0
system delete persistentvolumeclaim --all
system delete secret meshstore-ca
provide_volume
system scale statefulset/meshstore --replicas 1
expect 'there is no Secret' system logs meshstore-0
[ "$(roots)" = "$first_roots" ] || fail "the mesh has other roots"

step "after a purge, there is a new mesh"
helm uninstall meshstore --namespace meshstore-system
"$MESHSTORE" uninstall --purge
kubectl wait --timeout "${TIMEOUT}s" --for delete namespace/meshstore-system
kubectl -n meshstore-servers delete pod --all --now
provide_volume; provide_volume; provide_volume
"$MESHSTORE" install --image "$MESHSTORE_IMAGE" --mtls strict
expect CERTIFICATE roots
[ "$(roots)" != "$first_roots" ] || fail "the mesh has the old roots"
first_roots=$(roots)
on 0 put marker kept
start_pod early

step "one server scales up to three"
"$MESHSTORE" install --servers 3
expect_same_mesh
first_members=$(members)

step "a rolling restart"
system rollout restart statefulset/meshstore
system rollout status statefulset/meshstore --timeout "${TIMEOUT}s"
expect_same_mesh

step "all stop at once"
system delete pod meshstore-0 meshstore-1 meshstore-2
expect_same_mesh
[ "$(members)" = "$first_members" ] || fail "a restart has changed the members: $(members)"

for lost in 2 0; do
  step "pod $lost replaces its member on an empty volume"
  old=$(members | grep ", meshstore-$lost," | cut -d, -f1)
  lose_volume $lost
  expect_same_mesh
  [[ $(members) != *"$old"* ]] || fail "the lost member $old remains"
done

step "three servers scale down to one, and a new pod gets its certificate"
"$MESHSTORE" install --servers 1
expect_one_member
start_pod late

kubectl delete namespace meshstore-servers --wait=false
"$MESHSTORE" uninstall --purge
step "passed"
