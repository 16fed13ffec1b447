#!/usr/bin/env bash
# Proxyless gRPC pods under the Pod Security Standard `restricted`. run.sh starts it, as `proxyless.sh BINARY`.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=meshstore-proxyless
: "${GRPC_IMAGE:?name an image whose entry point is the program grpc-echo}"
source "$HERE/lib.sh"
trap '(($? == 0)) || diagnose >&2' EXIT

rpc() { k exec shop -c app -- grpc-echo call "$1" Name; } # TARGET

step "install, and start two pods"
"$MESHSTORE" install --image "$MESHSTORE_IMAGE" --mtls strict
create_namespace "$NAMESPACE" meshstore.io/inject=enabled pod-security.kubernetes.io/enforce=restricted
for name in echo shop; do
  k apply -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $name, labels: {app: $name}, annotations: {inject.istio.io/templates: grpc-agent}}
spec:
  securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
  - {name: app, image: "$GRPC_IMAGE", args: [serve, "7000", served-by-$name], securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}
---
{apiVersion: v1, kind: Service, metadata: {name: $name}, spec: {selector: {app: $name}, ports: [{name: grpc, port: 80, targetPort: 7000}]}}
YAML
done

step "calls need mutual TLS"
expect served-by-echo rpc xds:///echo:80
check unavailable rpc "$(k get pod echo -o jsonpath='{.status.podIP}'):7000"

step "a policy that gRPC cannot enforce denies"
k apply -f - <<YAML
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: echo},
 spec: {selector: {matchLabels: {app: echo}}, action: DENY, rules: [{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}]}}
YAML
expect permissiondenied rpc xds:///echo:80
check served-by-shop rpc xds:///shop:80
check "gRPC cannot enforce" k logs echo -c meshstore-proxy

kubectl delete namespace "$NAMESPACE"
"$MESHSTORE" uninstall --purge
