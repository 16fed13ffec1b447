#!/usr/bin/env bash
# The company's backups, RBAC and PKI, on the cluster of cluster.sh. run.sh starts it, as `company.sh BINARY`.
set -euo pipefail
MESHSTORE=$1 HERE=$(dirname "$(realpath "$0")") NAMESPACE=meshstore-company WORK=$KUBE_DIR/state/company
. "$HERE/lib.sh"
mkdir -p "$WORK/storage/backups"
export XDG_STATE_HOME=$WORK/state
trap '(($? == 0)) || diagnose >&2; kill $(jobs -pr)' EXIT

roots() { system get configmap meshstore-trust-bundle -o jsonpath='{.data.ca\.crt}'; }
dana() { KUBECONFIG=$WORK/dana.yaml "$@"; }
install() { # FLAG...
  kubectl create namespace "$SERVERS_NAMESPACE"
  system create secret generic meshstore-backup --from-literal={passphrase=0123456789abcdefghijklmn,AWS_ENDPOINT=http://10.200.0.1:9000} \
    --from-literal=AWS_{ACCESS_KEY_ID,SECRET_ACCESS_KEY}=minioadmin
  "$MESHSTORE" install --image "$MESHSTORE_IMAGE" --mtls strict --set backup.url=s3://backups/mesh --set 'loginGroups=[developers]' "$@"
}
backups() { find "$WORK/storage/backups/mesh" -maxdepth 1 -name '*.backup' | wc -l; }
has_backups() { (($(backups) >= $1)); } # COUNT

step "a revocation causes a backup, long before the interval is over"
"$MINIO" server "$WORK/storage" --address 10.200.0.1:9000 >"$KUBE_DIR/logs/minio.log" 2>&1 &
install
eventually has_backups 1
first_roots=$(roots)
"$MESHSTORE" mesh apply -f - <<<'{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: vault, namespace: treasury}, spec: {}}'
"$MESHSTORE" identity issue default/batch --out "$WORK/batch"
"$MESHSTORE" identity revoke default/batch --reason test
eventually has_backups $(($(backups) + 1))

step "a purged mesh comes back from the bucket"
"$MESHSTORE" uninstall --purge
kubectl wait --timeout "${TIMEOUT}s" --for delete "namespace/$SERVERS_NAMESPACE"
install --set backup.restoreFrom=s3://backups/mesh
expect "$first_roots" roots
check vault "$MESHSTORE" mesh get authorizationpolicies -A
refused 'was revoked' "$MESHSTORE" identity verify "$WORK/batch/tls.crt"

create_namespace "$NAMESPACE" meshstore.io/inject=enabled
sed "s|BUSYBOX_IMAGE|$BUSYBOX_IMAGE|; s|GATEWAY_ADDRESS|$GATEWAY_ADDRESS|" "$HERE/smoke.yaml" | k apply -f -
expect web get client http://web/
start_load client requests 'timeout 5 wget -qO- http://web/'

step "a gateway publishes the dashboard, as the book says"
# shellcheck disable=SC2016
sed -n '/^```yaml publish.yaml/,/^```$/{/```/!p}' "$HERE/../../docs/tasks/single-sign-on.md" | sed "s/namespace: gateways/namespace: $NAMESPACE/" | kubectl apply -f -
k patch gateway edge --type json -p '[{op: add, path: /spec/listeners/0/allowedRoutes, value: {namespaces: {from: All}}}]'
kubectl apply -f - <<<"{apiVersion: meshstore.io/v1, kind: SingleSignOn, metadata: {name: default},
  spec: {dashboardUrl: 'https://mesh.example.com', oidc: {issuer: 'https://login.example.com', clientId: mesh}}}"
published() { curl -sS -m 5 -H 'Host: mesh.example.com' "http://$GATEWAY_ADDRESS$1"; } # PATH
expect https://mesh.example.com/v1/login published /v1/login/url
check 'sign in first' published /v1/prometheus/metrics

step "a developer sees the namespaces of its roles"
kubectl config view --raw --minify | sed 's/^  user:$/&\n    as: dana\n    as-groups: [developers]/' >"$WORK/dana.yaml"
refused 'in no namespace' dana "$MESHSTORE" mesh status
k create rolebinding dana --clusterrole edit --user dana
expect web dana "$MESHSTORE" mesh status
lacks vault dana "$MESHSTORE" mesh get all -A
refused 'not an administrator' dana "$MESHSTORE" identity list
echo "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: closed, namespace: $NAMESPACE}, spec: {}}" >"$WORK/policy.yaml"
expect client dana "$MESHSTORE" mesh plan -f "$WORK/policy.yaml"
refused 'with kubectl' dana "$MESHSTORE" mesh apply -f "$WORK/policy.yaml"
token=$(dana "$MESHSTORE" dashboard --token)
KUBECONFIG=$WORK/dana.yaml "$MESHSTORE" dashboard --no-open --port 18080 >/dev/null &
expect k8s:dana curl -sS -H "Authorization: Bearer $token" http://127.0.0.1:18080/v1/session

step "without its role, its tap ends"
{ dana "$MESHSTORE" mesh tap "$NAMESPACE/web" || echo 'has ended'; } >"$WORK/tap" 2>&1 &
expect GET cat "$WORK/tap"
k delete rolebinding dana
expect 'has ended' tail -n 3 "$WORK/tap"

if [ -z "${CERT_MANAGER:-}" ]; then
  skip_step "the renewal of the CA needs CERT_MANAGER, see README.md"
  exit
fi

step "a missing issuer is a problem"
kubectl apply --server-side -f "$CERT_MANAGER/deploy/crds"
"$CERT_MANAGER/controller" --kubeconfig "$KUBECONFIG" --leader-elect=false >"$KUBE_DIR/logs/cert-manager.log" 2>&1 &
"$MESHSTORE" install --set ca.issuer=Issuer/company --set ca.duration=3m
expect MeshCARenewalFailing "$MESHSTORE" mesh alerts

step "cert-manager issues an intermediate that lasts three minutes, and renews it twice"
openssl req -x509 -newkey rsa:2048 -nodes -keyout "$WORK/root.key" -subj '/CN=Example Root' -out "$WORK/root.pem" 2>/dev/null
system create secret tls company --cert "$WORK/root.pem" --key "$WORK/root.key"
system apply -f - <<<'{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: company}, spec: {ca: {secretName: company}}}'
has_logged() { (($(system logs meshstore-0 | grep -c "$2") >= $1)); } # COUNT TEXT
TIMEOUT=300 eventually has_logged 3 'new CA activated'
eventually has_logged 1 'CA removed'
"$MESHSTORE" identity issue default/late --out "$WORK/late"
openssl verify -CAfile "$WORK/root.pem" -untrusted "$WORK/late/tls.crt" "$WORK/late/tls.crt"
k run late --image "$BUSYBOX_IMAGE" --restart Never --command -- wget -qO- http://web/
expect web k logs late -c late
check /v1/login published /v1/login/url
eventually lacks MeshCA "$MESHSTORE" mesh alerts
stop_load client requests
"$MESHSTORE" identity rotate --status
step "passed"
