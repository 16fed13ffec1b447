#!/usr/bin/env bash
# The pods of Istio's gateway chart, with servers that rbac.namespaces confines. run.sh starts it, as `istio-gateway.sh BINARY`.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=meshstore-shop EDGE=meshstore-edge TENANT=meshstore-tenant DELETED=meshstore-deleted
: "${TOOLS_IMAGE:?name an image with the programs that README.md lists}"
source "$HERE/lib.sh"
WORK=$(mktemp -d)
trap '(($? == 0)) || { diagnose; NAMESPACE=$EDGE diagnose; } >&2; rm -rf "$WORK"' EXIT

edge() { kubectl -n "$EDGE" "$@"; }
tenant() { kubectl -n "$TENANT" "$@"; }
chart() { sed "s/ROLE/$1/g" "$HERE/istio-gateway/chart.yaml"; } # ROLE
can_i() { kubectl auth can-i --as "system:serviceaccount:$SERVERS_NAMESPACE:meshstore" "$@"; }
status_of() { kubectl -n "$1" get "$2" -o 'jsonpath={.status}'; } # NAMESPACE OBJECT
request() { call outside --cacert /tmp/tls.crt --connect-to "::istio-ingressgateway.$1:" "$2"; } # GATEWAY-NAMESPACE URL
create_secret() { kubectl -n "$1" create secret tls site --cert "$WORK/tls.crt" --key "$WORK/tls.key"; } # NAMESPACE

publish() { # NAMESPACE HOST ACTION
  kubectl -n "$1" apply -f - <<<"{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: $2}, spec: {selector: {istio: ingressgateway},
    servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: [./$2]},
      {port: {number: 443, name: https, protocol: HTTPS}, hosts: [./$2], tls: {mode: SIMPLE, credentialName: site}}]}}"
  kubectl -n "$1" apply -f - <<<"{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: $2},
    spec: {hosts: [$2], gateways: [$1/$2], http: [{$3}]}}"
}

step "install with access to two namespaces, of which one is gone when the server starts again"
for name in "$TENANT" "$DELETED"; do create_namespace "$name"; done
create_namespace "$EDGE" pod-security.kubernetes.io/enforce=restricted
create_namespace "$NAMESPACE" istio-injection=enabled
"$MESHSTORE" install --image "$MESHSTORE_IMAGE" --mtls strict --istio-injection --set "rbac.namespaces=[$EDGE, $DELETED]"
kubectl delete namespace "$DELETED"
system delete pod meshstore-0
eventually system wait --for condition=Ready pod/meshstore-0
for access in get:secrets list:secrets create:deployments create:serviceaccounts patch:services; do
  can_i -n "$EDGE" "${access%:*}" "${access#*:}"
  refused no can_i -n "$TENANT" "${access%:*}" "${access#*:}"
done

step "the chart's pods get ready without any Gateway"
for pod in inside:true outside:false; do
  eventually k run "${pod%:*}" --image "$TOOLS_IMAGE" --labels "sidecar.istio.io/inject=${pod#*:}" \
    --override-type json --overrides '[{"op": "replace", "path": "/spec/containers/0/name", "value": "app"}]'
done
for role in ingressgateway egressgateway; do chart $role | edge apply -f -; done
chart ingressgateway | tenant apply -f -
sed "s|image: meshstore|image: $MESHSTORE_IMAGE|" "$HERE/../../examples/kubernetes/bookinfo.yaml" | k apply -f -
for name in "$EDGE" "$TENANT" "$NAMESPACE"; do NAMESPACE=$name wait_for Available deployments --all; done
wait_for Ready pod/inside pod/outside
expect status=200 call outside "http://istio-ingressgateway.$EDGE:15021/healthz/ready"

step "the status names the missing label, and then Bookinfo is served over TLS"
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=site -addext subjectAltName=DNS:bookinfo.test,DNS:tenant.test \
  -keyout "$WORK/tls.key" -out "$WORK/tls.crt" 2>/dev/null
k exec -i outside -c app -- sh -c 'cat >/tmp/tls.crt' <"$WORK/tls.crt"
create_secret "$EDGE"
publish "$NAMESPACE" bookinfo.test 'route: [{destination: {host: productpage, port: {number: 9080}}}]'
expect meshstore.io/trusted status_of "$NAMESPACE" gateways.networking.istio.io/bookinfo.test
kubectl label namespace "$EDGE" meshstore.io/trusted=true
expect Bookinfo request "$EDGE" https://bookinfo.test/productpage
expect reviews-v request "$EDGE" https://bookinfo.test/api/v1/products/0/reviews

step "a tenant's pod with the same labels gets no key or route of others, and the tenant gets no host of the shared gateway"
publish "$TENANT" tenant.test 'directResponse: {status: 418}'
expect status=418 request "$EDGE" https://tenant.test/
expect status=418 request "$TENANT" http://tenant.test/
for host in tenant bookinfo; do check status=000 request "$TENANT" https://$host.test/; done
check status=404 request "$TENANT" http://bookinfo.test/productpage
publish "$TENANT" bookinfo.test 'match: [{uri: {exact: /productpage}}], directResponse: {status: 418}'
expect status=418 request "$TENANT" http://bookinfo.test/productpage
for scheme in http https; do check Bookinfo request "$EDGE" $scheme://bookinfo.test/productpage; done

step "a tenant's port that cannot be bound keeps no pod of the shared gateway from starting"
tenant apply -f - <<<'{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: status-port}, spec: {selector: {istio: ingressgateway},
  servers: [{port: {number: 15021, name: http, protocol: HTTP}, hosts: [./tenant.test]}]}}'
expect 'cannot listen' "$MESHSTORE" mesh status
edge delete pods -l istio=ingressgateway
expect Bookinfo request "$EDGE" https://bookinfo.test/productpage

step "a sidecar calls an external host through the egress gateway"
sed "s/ADDRESS/$(field pod/outside .status.podIP)/" "$HERE/istio-gateway/egress.yaml" | edge apply -f -
expect 'x-via: egress' call inside -i http://bank.test/
expect Hostname=outside call inside http://bank.test/

step "the servers deploy Gateways and read Secrets only in the listed namespaces"
create_secret "$TENANT"
for name in "$EDGE" "$TENANT"; do
  kubectl -n "$name" apply -f - <<<"{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: managed},
    spec: {gatewayClassName: meshstore, listeners: [{name: http, port: 80, protocol: HTTP}]}}"
done
NAMESPACE=$EDGE wait_for Programmed gtw/managed
expect rbac.namespaces status_of "$TENANT" gtw/managed
expect rbac.namespaces tenant get events --field-selector reason=SecretNotReadable
check status=000 request "$TENANT" https://tenant.test/

step "another list moves the access"
"$MESHSTORE" install --set "rbac.namespaces=[$TENANT]"
refused no can_i -n "$EDGE" get secrets
expect status=418 request "$TENANT" https://tenant.test/

step "uninstall"
"$MESHSTORE" uninstall --purge
lacks meshstore-namespaced kubectl get clusterroles,rolebindings -A -o name >/dev/null
kubectl delete namespace "$NAMESPACE" "$EDGE" "$TENANT" --wait=false
