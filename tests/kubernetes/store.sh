#!/usr/bin/env bash
# Kubernetes runs with `meshstore server` as its etcd. run.sh starts such a cluster, and then `store.sh BINARY`.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=meshstore-store
source "$HERE/lib.sh"
[ "/proc/$(</run/store.pid)/exe" -ef "$MESHSTORE" ] || fail "the cluster's store is not $MESHSTORE"

list() { kubectl get --raw "/api/v1/namespaces/$NAMESPACE/configmaps?labelSelector=test&$1"; } # QUERY
create() { k apply --server-side -f - <<<"{apiVersion: v1, kind: ConfigMap, metadata: {name: $1, labels: {test: store}}}"; }
values() { grep -oP "\"$1\":\"\K[^\"]+"; } # FIELD
names() { grep -oP '"metadata":\{"name":"\K[^"]+' | xargs; }
roll_out() { k rollout status --timeout "${TIMEOUT}s" deployment/web; }

step "a Deployment rolls out"
create_namespace "$NAMESPACE"
k create deployment web --image "$BUSYBOX_IMAGE" --replicas 2 -- sleep 1d
roll_out
check "/registry/deployments/$NAMESPACE/web" "$MESHSTORE" get --prefix /registry/deployments/ --keys-only

step "the pages of a list are one snapshot"
for name in a b c d; do create $name; done
first=$(list limit=2)
version=$(values resourceVersion <<<"$first" | sed -n 1p)
k delete configmap c
create e
rest=$(list "limit=10&continue=$(values continue <<<"$first")")
pages="$(names <<<"$first"), $(names <<<"$rest")"
[ "$pages" = "a b, c d" ] || fail "the pages have $pages"
[ "$(list "resourceVersion=$version&resourceVersionMatch=Exact" | names)" = "a b c d" ] || fail "version $version has other objects"

step "a watch resumes after a SIGKILL of the store"
events=$KUBE_DIR/state/events
kubectl get --raw "/api/v1/namespaces/$NAMESPACE/configmaps?labelSelector=test&watch=1&resourceVersion=$version" >"$events" &
watch=$!
trap 'kill $watch' EXIT
create before
expect '"name":"before"' cat "$events"
kill_daemon store
restart_daemon store
eventually create after
expect '"name":"after"' cat "$events"
[ "$(names <"$events")" = "c e before after" ] || fail "the watch has lost or repeated an event: $(<"$events")"
[ "$(list "" | names)" = "a after b before d e" ] || fail "the store has lost a write"
k rollout restart deployment/web
roll_out

step "a compacted version gets status 410"
expect "(Expired)" list "resourceVersion=$version&resourceVersionMatch=Exact"
step "passed"
