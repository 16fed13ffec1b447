#!/usr/bin/env bash
# A tenant attacks a bank through the gateway that both share. run.sh starts it, as `tenants.sh BINARY`.
# Each refusal has a control that succeeds, so that a broken setup cannot pass for isolation.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=meshstore-edge BANK=meshstore-bank TENANT=meshstore-tenant
NGINX=nginx.ingress.kubernetes.io
: "${TOOLS_IMAGE:?name an image with the programs that README.md lists}"
source "$HERE/lib.sh"
trap '(($? == 0)) || diagnose >&2; eval "$DEFERRED"' EXIT

bank() { kubectl -n "$BANK" "$@"; }
tenant() { kubectl -n "$TENANT" "$@"; }
request() { call client --connect-to ::shared-ingress: "$@"; } # CURL-ARGUMENT...
refusals() { k logs deployment/shared-ingress --all-pods --tail -1 | grep 'refused address'; }
service() { echo "{apiVersion: v1, kind: Service, metadata: {name: $1}, spec: {ports: [{name: http, port: ${3:-8080}}], $2}}"; } # NAME FIELDS [PORT]
publish() { tenant create ingress "$1" --class shared --rule "$1.test/*=$1:http"; } # SERVICE

publish_alias() { # SERVICE EXTERNAL-NAME [PORT]
  service "$1" "type: ExternalName, externalName: $2" "${3:-}" | tenant apply -f -
  publish "$1"
}

# A status 503 alone could also mean that nothing listens at the address.
expect_refusal() { # SERVICE
  expect status=503 request "http://$1.test/"
  expect "|$1.$TENANT." refusals
  check status=503 request "http://$1.test/"
}

grant() { # GROUP KIND SERVICE
  bank apply -f - <<<"{apiVersion: gateway.networking.k8s.io/v1beta1, kind: ReferenceGrant, metadata: {name: ${2,,}},
    spec: {from: [{group: '$1', kind: $2, namespace: $TENANT}], to: [{group: '', kind: Service, name: $3}]}}"
}

step "install, and start the bank, the tenant and their gateway"
"$MESHSTORE" install --image "$MESHSTORE_IMAGE" --mtls strict
for name in "$NAMESPACE" "$BANK" "$TENANT"; do create_namespace "$name"; done
k run client --image "$TOOLS_IMAGE" --override-type json --overrides '[{"op": "replace", "path": "/spec/containers/0/name", "value": "app"}]'
bank run web --image "$TOOLS_IMAGE" --labels app=web,meshstore.io/inject=enabled
bank run plain --image "$TOOLS_IMAGE" --labels app=plain
tenant run shop --image "$TOOLS_IMAGE" --labels app=shop
for name in web plain; do service $name "selector: {app: $name}" | bank apply -f -; done
service shop 'selector: {app: shop}' | tenant apply -f -
kubectl apply -f - <<<"{apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: k8s.io/ingress-nginx}, metadata: {name: shared,
  annotations: {meshstore.io/controller: meshstore.io/ingress-nginx, meshstore.io/gateway-namespace: $NAMESPACE}}}"
publish shop
for name in "$NAMESPACE" "$BANK" "$TENANT"; do NAMESPACE=$name wait_for Ready pods --all; done
expect Hostname=shop request http://shop.test/
bank create ingress web --class shared --rule 'bank.test/*=web:http'
expect Hostname=web request http://bank.test/

step "a file in a DestinationRule closes only the tenant's host, until its namespace is trusted"
tenant apply -f - <<<"{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: file},
  spec: {host: shop, trafficPolicy: {tls: {mode: SIMPLE, caCertificates: /dev/ptmx}}}}"
expect FieldNotPermitted tenant get destinationrule file -o yaml
expect status=503 request http://shop.test/
kubectl label namespace "$TENANT" meshstore.io/trusted=true
expect "must be a regular file" k logs deployment/shared-ingress --all-pods --tail -1
check Hostname=web request http://bank.test/
kubectl label namespace "$TENANT" meshstore.io/trusted-
tenant delete destinationrule file
expect Hostname=shop request http://shop.test/

step "a regular expression without a small DFA closes only its route"
tenant create ingress costly --class shared --rule 'regex.test/b[ab]*a[ab]{20}=shop:http' --rule 'regex.test/c[ab]{2}=shop:http' \
  --annotation $NGINX/use-regex=true --dry-run=client -o yaml | sed 's/pathType: .*/pathType: ImplementationSpecific/' | tenant apply -f -
expect Hostname=shop request http://regex.test/cab
check status=503 request http://regex.test/bab
tenant delete ingress costly

step "an auth-url calls a Service of another namespace only with a ReferenceGrant"
tenant create ingress auth --class shared --rule 'auth.test/*=shop:http' \
  --annotation "$NGINX/auth-url=http://web.$BANK.svc.cluster.local:8080/transfer" --annotation $NGINX/auth-method=POST
expect status=50 request http://auth.test/
grant networking.k8s.io Ingress web
expect Hostname=shop request http://auth.test/
bank delete referencegrant --all
expect status=50 request http://auth.test/

step "an auth-url does not call a pod of another namespace by its address"
PLAIN=$(bank get pod plain -o 'jsonpath={.status.podIP}')
tenant create ingress direct --class shared --rule 'direct.test/*=shop:http' --annotation "$NGINX/auth-url=http://$PLAIN:8080/"
expect status=50 request http://direct.test/
expect "$PLAIN:8080" refusals

step "a tenant changes nothing on the bank's host, also not by an older Ingress"
tenant create ingress canary --class shared --rule 'bank.test/*=shop:http' --annotation $NGINX/canary=true --annotation $NGINX/canary-weight=100
tenant create ingress snippet --class shared --rule 'bank.test/unused*=shop:http' --annotation "$NGINX/server-snippet=proxy_set_header X-User forged;"
# The host marker.test shows when the gateway has all three changes.
tenant create ingress shop --class shared --rule 'shop.test/*=shop:http' --rule 'bank.test/*=shop:http' --rule 'marker.test/*=shop:http' \
  --dry-run=client -o yaml | tenant replace -f -
expect Hostname=shop request http://marker.test/
for path in / /unused; do check Hostname=web request "http://bank.test$path"; done
lacks forged request http://bank.test/ || fail "the tenant's snippet applies to the bank's route"

step "on a shared host, the tenant gets only its own path"
tenant delete ingress shop
bank annotate ingress web "meshstore.io/shared-with=$TENANT"
expect Hostname=shop request http://bank.test/unused
check Hostname=web request http://bank.test/
lacks forged request http://bank.test/ || fail "the tenant's snippet applies to the bank's route"

step "an ExternalName or an EndpointSlice reaches nothing of others"
publish_alias short "plain.$BANK.svc"
publish_alias pod "$PLAIN"
publish_alias node "$(field pod/client .status.hostIP)" 10256
publish_alias metadata 169.254.169.254 80
publish_alias loopback localhost
service listed 'type: ClusterIP' | tenant apply -f -
tenant apply -f - <<<"{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: listed, labels: {kubernetes.io/service-name: listed}},
  addressType: IPv4, ports: [{name: http, port: 8080}], endpoints: [{addresses: [$PLAIN]}]}"
publish listed
for name in pod node metadata loopback; do expect_refusal $name; done
for name in short listed; do expect status=50 request "http://$name.test/"; done

step "they reach the bank while it has a ReferenceGrant"
grant '' Service plain
for name in pod listed; do expect Hostname=plain request "http://$name.test/"; done
grant networking.k8s.io Ingress plain
expect Hostname=plain request http://short.test/
bank delete referencegrant --all
for name in short pod listed; do expect status=50 request "http://$name.test/"; done

if is_own_cluster; then
  step "an ExternalName reaches a VM in the subnet of the nodes"
  create_vm
  ip netns exec vm "$KUBE_TOOLS/deb/bin/busybox" httpd -f -p 8080 -h "$HERE" &
  defer kill $!
  publish_alias vm 10.200.0.50
  expect status=200 request http://vm.test/README.md
  expect vm "$MESHSTORE" mesh top
  lacks "vm.$TENANT is down" "$MESHSTORE" mesh alerts || fail "a working ExternalName counts as down"
fi

kubectl delete ingressclass shared
kubectl delete namespace "$NAMESPACE" "$BANK" "$TENANT" --wait=false
"$MESHSTORE" uninstall --purge
step "passed"
