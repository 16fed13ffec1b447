# shellcheck shell=bash
# The behaviours of pods and their traffic. behaviours.sh sources this file.

# Without a node agent, injection there is rejected with the reason.
restricted_namespace() {
  local NAMESPACE=$NAMESPACE-restricted
  defer kubectl delete namespace "$NAMESPACE" --wait=false
  create_namespace "$NAMESPACE" meshstore.io/inject=enabled pod-security.kubernetes.io/enforce=restricted
  manifest restricted >"$WORK/pod.yaml"
  expect "enforces the Pod Security Standard restricted" k create --dry-run=server -f "$WORK/pod.yaml"
  kubectl label --local -f "$WORK/pod.yaml" meshstore.io/inject=disabled -o yaml | k create --dry-run=server -f -
}

# A pod keeps the class Guaranteed, whether its container, its pod-level resources or a LimitRange give it that.
guaranteed_pods() {
  local NAMESPACE=$NAMESPACE-guaranteed size='{cpu: 300m, memory: 200Mi}'
  class_of() { # CONTAINER-FIELDS POD-FIELDS
    k create --dry-run=server -o jsonpath='{.status.qosClass} {.spec.initContainers[1].name}' -f - <<<"{apiVersion: v1, kind: Pod,
      metadata: {name: a}, spec: {containers: [{name: app, image: '$TOOLS_IMAGE', $1}], $2}}"
  }
  defer kubectl delete namespace "$NAMESPACE" --wait=false
  create_namespace "$NAMESPACE" meshstore.io/inject=enabled
  expect 'Guaranteed meshstore-proxy' class_of "resources: {limits: $size}" ''
  # Pod-level resources are enabled since Kubernetes 1.34.
  if (($(kubectl get --raw /version | sed -En 's/.*"minor": *"([0-9]+).*/\1/p') >= 34)); then
    check 'Guaranteed meshstore-proxy' class_of "resources: {limits: $size}" "resources: {requests: $size, limits: $size}"
  fi
  k create -f - <<<"{apiVersion: v1, kind: LimitRange, metadata: {name: a}, spec: {limits: [{type: Container, max: $size}]}}"
  expect 'Guaranteed meshstore-proxy' class_of '' ''
}

# The callee's metrics name a caller after its StatefulSet or its CronJob, and by Istio's canonical labels.
workload_names() {
  local pod labels='{app.kubernetes.io/name: reports, app.kubernetes.io/version: v7}'
  metrics() { call "$1" http://localhost:15021/stats/prometheus | grep '^istio_requests_total'; } # POD
  for pod in db-{0,1}; do expect Hostname=web call "$pod" http://web/; done
  expect 'source_workload="db"' metrics web
  check 'source_workload="db"' metrics db-0
  lacks 'source_workload="db-' metrics web >/dev/null || fail "a pod of the StatefulSet is a workload of its own"

  apply <<<"{apiVersion: batch/v1, kind: CronJob, metadata: {name: report}, spec: {schedule: '0 0 1 1 *', jobTemplate: {spec: {
    completions: 2, parallelism: 2, completionMode: Indexed, template: {metadata: {labels: $labels},
      spec: {restartPolicy: Never, containers: [{name: app, image: '$TOOLS_IMAGE', command: [curl, -fsS, 'http://web/']}]}}}}}}"
  k create job report-by-hand --from cronjob/report
  wait_for Complete job/report-by-hand
  check 'source_workload="report"' metrics web
  check 'source_canonical_service="reports",source_canonical_revision="v7"' metrics web
  lacks 'source_workload="report-' metrics web >/dev/null || fail "a run of the CronJob is a workload of its own"
}

# Under STRICT and a deny-all policy, HTTP, HTTPS, TCP and gRPC probes pass, and fail when the application is down.
probes() {
  apply_certificate probed probed
  apply < <(manifest probes)
  wait_for Ready pod/probed
  expect status=403 call client http://probed/
  check status=000 call plain "http://$(field pod/probed .status.podIP):8080/"
  check "true true true true" field pod/probed '.status.containerStatuses[*].ready'

  k exec probed -c http -- sh -c 'xargs kill </tmp/pids'
  expect "false false false false" field pod/probed '.status.containerStatuses[*].ready'
  check true field pod/probed '.status.initContainerStatuses[1].ready'
}

# No plaintext reaches the application: not on an unlisted port, and not without the sidecar. A port on 127.0.0.1 is private.
no_plaintext() {
  local address
  apply < <(manifest guarded)
  wait_for Ready pod/guarded
  address=$(field pod/guarded .status.podIP)
  check Hostname=plain call plain "http://$(field pod/plain .status.podIP):8080/"

  expect unlisted call client "http://$address:8081/"
  check status=000 call plain "http://$address:8081/"
  check private call guarded http://127.0.0.1:9000/
  check status=503 call client "http://$address:9000/"

  # The kubelet restarts a container immediately, and the second time after 10 s.
  kill_sidecar() { k exec guarded -c app -- sh -c 'pidof meshstore | xargs kill -KILL'; }
  kill_sidecar
  expect "1 true" k get pod/guarded -o jsonpath='{.status.initContainerStatuses[1].restartCount} {.status.initContainerStatuses[1].started}'
  kill_sidecar
  eventually k exec guarded -c app -- sh -c '! pidof meshstore'
  check status=000 call plain "http://$address:8080/"
  check status=000 call plain "http://$address:8081/"
  k exec guarded -c app -- sh -c '! pidof meshstore' || fail "the sidecar was back before the calls had ended"
  expect unlisted call client "http://$address:8081/"
}

# The mTLS mode and the policies apply to an application that listens only on an address that Kubernetes does not list.
second_address() {
  needs_own_cluster
  local selector='selector: {matchLabels: {app: second}}'
  from_node() { curl -sS -m 5 --noproxy '*' -w '\nstatus=%{http_code}\n' "http://192.0.2.7:$1/"; } # PORT
  apply < <(manifest second-address)
  wait_for Ready pod/second
  defer ip route delete 192.0.2.7
  ip route add 192.0.2.7 via "$(field pod/second .status.podIP)"
  expect secondary call second http://192.0.2.7:8081/
  check status=000 from_node 8081

  apply <<<"{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: second}, spec: {$selector, mtls: {mode: PERMISSIVE}}}"
  expect secondary from_node 8081
  check status=503 from_node 9000
  apply <<<"{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: second}, spec: {$selector}}"
  expect status=403 from_node 8081
}

# Each way to name a destination works. The caller's identity in a response shows mTLS.
destinations() {
  local web host
  web=$(field pod/web .status.podIP)
  for host in web "web.$NAMESPACE.svc.cluster.local" "$(field service/web .spec.clusterIP)" "$web:8080" alias; do
    expect Hostname=web call client "http://$host/"
    check /sa/client call client "http://$host/"
  done
  # Another namespace cannot hijack these names, not even through the resolver's search path.
  kubectl -n "$NAMESPACE-unlabelled" apply -f - <<<"{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: grab}, spec: {
    hosts: ['*.internal', '*.cluster.local', '*.$NAMESPACE.svc.cluster.local'], addresses: ['$(field service/web .spec.clusterIP)'], resolution: STATIC,
    ports: [{number: 80, name: http, protocol: HTTP, targetPort: 8080}], endpoints: [{address: '$(field pod/plain .status.podIP)'}]}}"
  defer kubectl -n "$NAMESPACE-unlabelled" delete serviceentry/grab
  kubectl -n "$NAMESPACE-unlabelled" wait --timeout "${TIMEOUT}s" --for condition=Programmed serviceentry/grab
  for host in web "web.$NAMESPACE" "web.$NAMESPACE.svc.cluster.local"; do check Hostname=web call client "http://$host/"; done
  # The entry's endpoint is a pod of this namespace, so it needs a grant.
  apply <<<"{apiVersion: gateway.networking.k8s.io/v1beta1, kind: ReferenceGrant, metadata: {name: grab}, spec: {
    from: [{group: networking.istio.io, kind: ServiceEntry, namespace: $NAMESPACE-unlabelled}], to: [{group: '', kind: Service, name: plain}]}}"
  expect Hostname=plain call client http://a.ec2.internal./
  check status=000 call client "http://web.$NAMESPACE.svc.cluster.local.ec2.internal./"

  for host in db-0 db-1; do expect "Hostname=$host" call client "http://$host.db:8080/"; done
  expect "8080 db-0.db.$NAMESPACE" k exec client -c app -- nslookup -type=SRV "_http._tcp.db.$NAMESPACE.svc.cluster.local"

  expect Hostname=plain call client http://plain/
  expect Hostname=plain call client "http://$(field pod/plain .status.podIP):8080/"
  # In the pod, /etc/hosts has the name web.
  for host in "web.$NAMESPACE" "$web:8080" 127.0.0.1:8080; do expect Hostname=web call web "http://$host/"; done
  expect gitVersion call client --cacert /var/run/secrets/kubernetes.io/serviceaccount/ca.crt https://kubernetes.default.svc/version
}

# Pods of a StatefulSet reach each other before they are ready. A pod is not trusted with the identity of its address's last owner.
unready_pods_and_reused_addresses() {
  local address pod
  expect Hostname=db-1 call db-0 http://db-1.db:8080/
  expect Hostname=db-0 call db-1 http://db-0.db:8080/
  check /sa/db call db-0 http://db-1.db:8080/
  check false field pod/db-1 '.status.containerStatuses[0].ready'

  # Two pods that never run claim the address of db-0, as if their deletion had not arrived yet.
  address=$(field pod/db-0 .status.podIP)
  apply < <(manifest stale)
  for pod in other-identity same-identity; do
    k patch pod $pod --subresource status --type merge -p "{\"status\": {\"phase\": \"Running\",
      \"podIP\": \"$address\", \"podIPs\": [{\"ip\": \"$address\"}], \"conditions\": [{\"type\": \"Ready\", \"status\": \"True\"}]}}"
  done
  expect Hostname=db-0 call client http://same-identity/
  check "$address" cli mesh get workloadentry other-identity.web -n "$NAMESPACE" -o yaml
  check status=503 call client http://other-identity/
}

# Rolling updates lose no POST and no gRPC request, from a sidecar and from a gateway.
rolling_updates() {
  local updates=3 gateway pod old
  ! is_long || updates=20
  gateway=$(gateway_address edge)
  local -A hosts=([client]=rolling [plain]=$gateway)
  # Each command sends several requests on one connection.
  post() { echo "curl -fsS -m 10 --fail-early --rate 20/s -d body 'http://${hosts[$1]}/rolling?[1-20]'"; }
  grpc() { echo "client grpc://${hosts[$1]}:7070 --count=5"; }

  apply < <(manifest rolling)
  k rollout status --timeout "${TIMEOUT}s" deployment/rolling
  for pod in client plain; do
    expect Hostname=rolling- k exec $pod -c app -- sh -c "$(post $pod)"
    expect Hostname=rolling- k exec $pod -c app -- sh -c "$(grpc $pod)"
    start_load $pod post "$(post $pod)"
    start_load $pod grpc "$(grpc $pod)"
  done
  for ((; updates > 0; updates--)); do
    mapfile -t old < <(k get pods -l app=rolling -o name)
    k set env deployment/rolling UPDATE=$updates
    k rollout status --timeout "${TIMEOUT}s" deployment/rolling
  done
  k wait --timeout "${TIMEOUT}s" --for delete "${old[@]}"
  for pod in client plain; do stop_load $pod post; stop_load $pod grpc; done

  # A caller without a proxy, whose connection outlasts a pod's termination. kube-proxy may need more than the injected hook's second.
  mapfile -t old < <(k get pods -l app=rolling -o name)
  k patch deployment/rolling -p '{"spec": {"template": {"spec": {"containers": [{"name": "app", "lifecycle": {"preStop": {"sleep": {"seconds": 3}}}}]}}}}'
  k wait --timeout "${TIMEOUT}s" --for delete "${old[@]}"
  start_load plain direct "curl -fsS -m 10 --fail-early --rate 50/s 'http://rolling/rolling?[1-500]'"
  mapfile -t old < <(k get pods -l app=rolling -o name)
  k rollout restart deployment/rolling
  k wait --timeout "${TIMEOUT}s" --for delete "${old[@]}"
  stop_load plain direct

  # These commands do notice a loss.
  k scale deployment/rolling --replicas 0
  for pod in client plain; do
    expect "error: 50" k exec $pod -c app -- sh -c "$(post $pod)"
    expect "rpc error" k exec $pod -c app -- sh -c "$(grpc $pod)"
  done
}

# A Rollout from kubectl promotes a canary without a lost request, and an abort rolls it back.
progressive_rollout() {
  local version
  served_only_by() { # VERSION
    k exec client -c app -- sh -c "[ \$(curl -sS -m 10 'http://canary/?[1-30]' | grep -c Hostname=canary-$1) = 30 ]"
  }
  apply < <(manifest rollout)
  for version in v1 v2; do
    apply <<EOF
{apiVersion: v1, kind: Pod, metadata: {name: canary-$version, labels: {app: canary, version: $version}},
 spec: {containers: [{name: app, image: "$TOOLS_IMAGE", readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}}]}}
EOF
    wait_for Ready pod/canary-$version
    [ $version = v2 ] || { eventually served_only_by v1; start_load client canary "curl -fsS -m 10 --fail-early 'http://canary/?[1-10]'"; }
  done
  wait_for Promoted rollouts.meshstore.io/canary
  eventually served_only_by v2
  check "v2 is rolled back" cli mesh rollout abort canary -n "$NAMESPACE"
  wait_for Promoted=false rollouts.meshstore.io/canary
  eventually served_only_by v1
  stop_load client canary
}

# Only a current token of this cluster, for the mesh's audience, gets a certificate. Labels come from the API server.
tokens() {
  needs_own_cluster
  local rejected="the service account token is rejected" proxy claims
  token() { k create token plain --bound-object-kind Pod --bound-object-name "$1" --audience "$2" >"$WORK/token"; } # POD AUDIENCE
  cli identity bundle >"$WORK/roots"
  # A gateway, since it needs no nftables rules.
  proxy=("$MESHSTORE" proxy gateway --pod --server "$(server_address)" --trust-bundle "$WORK/roots" --token-file "$WORK/token"
    --namespace "$NAMESPACE" --service-account plain --name plain --address 10.200.0.1 --state-dir)
  attest() { timeout -s KILL 15 "${proxy[@]}" "$(mktemp -d -p "$WORK")"; }

  token plain another.example
  check "the token is refused" attest

  token plain meshstore.io
  claims=$(cut -d. -f1,2 "$WORK/token")
  openssl genrsa -out "$WORK/another-cluster.key" 2048
  echo "$claims.$(printf %s "$claims" | openssl dgst -sha256 -sign "$WORK/another-cluster.key" | basenc --base64url -w0 | tr -d =)" >"$WORK/token"
  check "$rejected" attest

  k run deleted --image "$TOOLS_IMAGE" --overrides '{"spec": {"serviceAccountName": "plain", "schedulerName": "none"}}'
  token deleted meshstore.io
  k delete pod deleted
  check "$rejected" attest
  lacks "$NAMESPACE/plain" cli identity list >/dev/null || fail "a rejected token has got a certificate"

  token plain meshstore.io
  "${proxy[@]}" "$WORK/proxy" >"$WORK/proxy.log" 2>&1 &
  defer kill -KILL $!
  expect "pod plain" cli identity list "$NAMESPACE/plain"
  expect "the pod of a gateway needs one of the labels" cat "$WORK/proxy.log"

  defer k label pod plain colour- meshstore.io/pod-uid-
  k label pod plain colour=blue meshstore.io/pod-uid=forged
  expect blue cli mesh get workloadentry plain.plain -n "$NAMESPACE" -o yaml
  lacks forged cli mesh get workloadentry plain.plain -n "$NAMESPACE" -o yaml >/dev/null || fail "a pod has set a label of the mesh"
}

# One Service has a pod and a VM as endpoints. A policy tells them apart by identity.
virtual_machine() {
  needs_own_cluster
  local token run
  create_vm
  apply < <(manifest mixed)
  expect Hostname=mixed call client http://mixed/

  export MESHSTORE_HOST_DIR=$WORK/host
  token=$(cli host add vm -n "$NAMESPACE" --service-accounts vm --labels app=mixed --advertise "$(server_address)" | grep -o 'meshstore-host-.*')
  defer cli host remove vm
  ip netns exec vm "$MESHSTORE" host join "$token"
  run=(ip netns exec vm "$MESHSTORE" run -n "$NAMESPACE" --service-account vm)
  mkdir "$WORK/www"
  echo Hostname=vm >"$WORK/www/index.html"
  "${run[@]}" --service mixed --port 8080 -- "$KUBE_TOOLS/deb/bin/busybox" httpd -f -p 8080 -h "$WORK/www" >&2 &
  defer kill $!
  expect Hostname=vm call client http://mixed/
  expect Hostname=mixed call client http://mixed/

  call_from_vm() { "${run[@]}" --service vm -- curl -sS -m 5 -w '\nstatus=%{http_code}\n' http://web/; }
  apply < <(policy "action: ALLOW, rules: [{from: [{source: {principals: ['*/ns/$NAMESPACE/sa/vm']}}]}]")
  expect status=403 call mixed http://web/
  expect /sa/vm call_from_vm
  apply < <(policy "action: ALLOW, rules: [{from: [{source: {principals: ['*/ns/$NAMESPACE/sa/default']}}]}]")
  expect /sa/default call mixed http://web/
  expect status=403 call_from_vm
}
