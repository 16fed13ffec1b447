#!/usr/bin/env bash
# From installation to removal, on the cluster of KUBECONFIG. run.sh starts it, as `smoke.sh BINARY`.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")")
source "$HERE/lib.sh"
trap '(($? == 0)) || diagnose >&2' EXIT

step "install"
"$MESHSTORE" install --image "$MESHSTORE_IMAGE" --mtls strict

step "a second installation changes nothing"
versions() {
  kubectl get mutatingwebhookconfiguration,validatingwebhookconfiguration,clusterrole,clusterrolebinding meshstore \
    -o jsonpath='{.items[*].metadata.resourceVersion}'
  kubectl -n meshstore-system get statefulset/meshstore pod/meshstore-0 -o jsonpath='{.items[*].metadata.generation} {.items[*].metadata.uid}'
}
before=$(versions)
again=$("$MESHSTORE" install)
! grep -E ' (created|configured)$' <<<"$again" || fail "it has changed these objects"
[ "$(versions)" = "$before" ] || fail "it has changed an object, and not said so"

step "pods get a sidecar, and an HTTP probe passes under STRICT"
create_namespace meshstore-smoke meshstore.io/inject=enabled
sed "s|BUSYBOX_IMAGE|$BUSYBOX_IMAGE|; s|GATEWAY_ADDRESS|$GATEWAY_ADDRESS|" "$HERE/smoke.yaml" | k apply -f -
k wait --timeout "${TIMEOUT}s" --for condition=Ready pod/web pod/client pod/plain
expect 'meshstore-redirect meshstore-proxy' k get pod web -o jsonpath='{.spec.initContainers[*].name}'
expect web kubectl -n meshstore-system exec meshstore-0 -- meshstore mesh status

step "a call has the caller's identity"
expect /ns/meshstore-smoke/sa/client get client http://web/cgi-bin/caller

step "plaintext is refused"
# The first call shows that this pod can call at all.
expect plain get plain http://127.0.0.1:8080/
! get plain http://web/ || fail "a pod without a sidecar has reached web"

step "an init container is in the mesh, and its Job completes"
k wait --timeout "${TIMEOUT}s" --for condition=Complete job/once

step "kubectl shows our message for a misspelled field"
route() { k apply -f - <<<"{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: web}, spec: {hosts: [web], http: [$1]}}"; }
message=$(route '{route: [{destination: {host: web}}], timeuot: 1s}' 2>&1) && fail "it was accepted"
[[ $message == *validate.meshstore.io*timeuot* ]] || fail "$message"

step "kubectl explains our kinds, and their schemas prune no misspelled field"
expect matchLabels kubectl explain ratelimits.spec.selector
refused matchLables k apply --validate=false -f - <<<'{apiVersion: meshstore.io/v1, kind: RateLimit, metadata: {name: web},
  spec: {selector: {matchLables: {app: web}}}}'

step "a route is live once it is Programmed"
route '{directResponse: {status: 200, body: {string: programmed}}}'
k wait --timeout "${TIMEOUT}s" --for condition=Programmed virtualservice/web
[ "$(get client http://web/)" = programmed ] || fail "the route has no effect"
k delete virtualservice/web

step "a Gateway serves at its address"
k wait --timeout "${TIMEOUT}s" --for condition=Programmed gateways.gateway.networking.k8s.io/edge
expect "$GATEWAY_ADDRESS" k get gateways.gateway.networking.k8s.io/edge -o jsonpath='{.status.addresses[*].value}'
expect /ns/meshstore-smoke/sa/edge-meshstore get plain "http://$GATEWAY_ADDRESS/cgi-bin/caller"

step "etcdctl in a pod puts and watches under its prefix, and is denied outside it"
if [ "${ETCDCTL_IMAGE:-}" ]; then
  kubectl get namespace istio-system || create_namespace istio-system
  grant="{apiVersion: meshstore.io/v1, kind: StoreGrant, metadata: {name: smoke}, spec: {prefix: /smoke/, writers: [$NAMESPACE/default]}}"
  kubectl -n istio-system apply -f - <<<"$grant"
  k run etcdctl --image "$ETCDCTL_IMAGE" --command -- sleep 1d
  wait_for Ready pod/etcdctl
  store() { k exec etcdctl -c etcdctl -- timeout 3 etcdctl --endpoints store.meshstore-system:2379 "$@"; }
  expect OK store put /smoke/color blue
  expect blue store watch --rev 1 /smoke/color
  expect 'permission denied' store put /other/color blue
  kubectl -n istio-system delete storegrant smoke
else
  skip_step "install etcdctl, or set ETCDCTL_IMAGE"
fi

step "uninstalling leaves the applications and the CRDs"
removed=$("$MESHSTORE" uninstall)
[[ $removed == *meshstore-smoke/web* && $removed != *meshstore-smoke/plain* ]] || fail "it names other pods: $removed"
k get pod/web crd/virtualservices.networking.istio.io
kubectl -n meshstore-system get persistentvolumeclaim/data-meshstore-0
k run later --image "$BUSYBOX_IMAGE" --dry-run=server
"$MESHSTORE" uninstall --purge
kubectl delete namespace meshstore-smoke --wait=false
step "passed"
