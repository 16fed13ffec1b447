# shellcheck shell=bash
# The behaviours of the syncer, the status, Gateways and the webhooks. behaviours.sh sources this file.

# These print a resource for the Service web.
route() { echo "{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: web}, spec: {hosts: [web], http: [{$1}]}}"; }
responding() { route "directResponse: {status: 200, body: {string: $1}}${2:+, $2}"; } # BODY [FIELD]
subset() { echo "{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: web}, spec: {host: web, subsets: [{name: $1, labels: {app: web}}]}}"; }
policy() { echo "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}}, $1}}"; }

# Applies an invalid resource while the API server cannot reach the validating webhook.
apply_unvalidated() { # MESSAGE RESOURCE
  point_webhook_at() {
    kubectl patch validatingwebhookconfiguration meshstore -p "{\"webhooks\": [{\"name\": \"validate.meshstore.io\", \"clientConfig\": {\"service\": {\"name\": \"$1\"}}}]}"
  }
  echo "$2" >"$WORK/invalid.yaml"
  expect "$1" k apply --dry-run=server -f "$WORK/invalid.yaml"
  defer point_webhook_at meshstore
  point_webhook_at nowhere
  eventually k apply --dry-run=server -f "$WORK/invalid.yaml"
  apply <"$WORK/invalid.yaml"
  point_webhook_at meshstore
}

stop_servers() {
  defer start_servers
  kubectl -n meshstore-system scale statefulset/meshstore --replicas 0
  kubectl -n meshstore-system wait --timeout "${TIMEOUT}s" --for delete pod/meshstore-0
}

start_servers() {
  kubectl -n meshstore-system scale statefulset/meshstore --replicas 1
  expect meshstore-proxy injected_containers
}

injected_containers() { k run new --image "$TOOLS_IMAGE" --dry-run=server -o jsonpath='{.spec.initContainers[*].name}'; }

# With the webhook down, an invalid resource keeps its last valid version. Its status and an Event say why.
last_valid_version() {
  apply < <(responding valid)
  expect valid call client http://web/
  apply_unvalidated 'did you mean "timeout"' "$(responding rejected "timeuot: 1s")"
  wait_for Accepted=False virtualservice/web
  check timeuot field virtualservice/web '.status.conditions[?(@.type=="Accepted")].message'
  expect timeuot k get events --field-selector reason=Rejected,involvedObject.kind=VirtualService
  check valid call client http://web/

  apply < <(responding repaired)
  wait_for Accepted virtualservice/web
  expect repaired call client http://web/
}

# A route and its subset are applied and deleted in any order. An invalid DENY policy fails closed.
any_order() {
  local to_subset="route: [{destination: {host: web, subset: v1}}], headers: {request: {set: {via: subset}}}"
  is_unrouted() { lacks Via:subset call client --fail http://web/; }
  apply < <(route "$to_subset")
  expect status=50 call client http://web/
  apply < <(subset v1)
  expect Via:subset call client http://web/
  k delete destinationrule/web
  expect status=50 call client http://web/
  k delete virtualservice/web
  eventually is_unrouted

  apply < <(subset v1)
  apply < <(route "$to_subset")
  expect Via:subset call client http://web/
  k delete virtualservice/web destinationrule/web
  eventually is_unrouted

  deny() { policy "action: DENY, rules: [{to: [{operation: {$1: [/admin]}}]}]"; }
  # Without a valid version, it denies all requests to its workloads.
  check status=200 call client http://web/admin
  apply_unvalidated 'did you mean "paths"' "$(deny pahts)"
  expect status=403 call client http://web/admin
  check status=403 call client http://web/
  expect status=200 call client http://db-0.db:8080/admin

  apply < <(deny paths)
  expect status=200 call client http://web/
  wait_for Accepted authorizationpolicy/web
  apply_unvalidated 'did you mean "paths"' "$(deny pahts)"
  wait_for Accepted=False authorizationpolicy/web
  check status=403 call client http://web/admin
  check status=200 call client http://web/
}

# `mesh apply` cannot change a synced resource. The syncer deletes none of the mesh's own, even after a relist.
one_owner() {
  apply < <(responding synced)
  expect synced call client http://web/
  INPUT=$(responding changed) check "use \`kubectl edit virtualservice" cli mesh apply -n "$NAMESPACE" -f -
  check "use \`kubectl delete virtualservice" cli mesh delete -n "$NAMESPACE" virtualservice web

  defer cli mesh delete -n "$NAMESPACE" virtualservice plain
  INPUT=$(responding unsynced-route | sed s/web/plain/g) cli mesh apply -n "$NAMESPACE" -f -
  expect unsynced-route call client http://plain/
  check synced call client http://web/

  # The new leader detects this deletion only by comparing the store with a list.
  stop_servers
  k delete virtualservice/web
  check synced call client http://web/
  start_servers
  expect Hostname=web call client http://web/
  cli mesh get -n "$NAMESPACE" virtualservice plain
  check NotFound k get virtualservice/plain
}

# Traffic continues while the API server is down, and a deletion in that time arrives. `one_owner` has one during a change of leader.
outages() {
  needs_own_cluster
  local seconds=20
  if is_long; then seconds=300; silent_watch; fi
  apply < <(responding doomed)
  expect doomed call client http://web/
  start_load client outage "curl -fsS -m 5 --rate 5/s --fail-early 'http://db-0.db:8080/?[1-5]'"
  start_load plain outage "curl -fsS -m 5 --rate 5/s --fail-early 'http://$(gateway_address edge)/db?[1-5]'"

  # After a long outage, the node controller would mark all pods unready before their kubelets are back.
  defer kill -CONT "$(</run/controllers.pid)"
  kill -STOP "$(</run/controllers.pid)"
  defer restart_daemon apiserver
  kill_daemon apiserver
  [ "$("$MESHSTORE" store del "/registry/networking.istio.io/virtualservices/$NAMESPACE/web")" = 1 ] || fail "etcd lacks the route"
  sleep "$seconds"
  restart_daemon apiserver

  # The API server authorizes an exec only when it has listed the nodes.
  eventually k exec client -c app -- true
  stop_load client outage
  stop_load plain outage
  expect Hostname=web call client http://web/
}

# In a mesh of 200 Services with all servers down, first calls and an API product lose no request, and policies hold.
without_servers() {
  local api number key=0123456789abcdef0123456789abcdef
  service() { echo "---
{apiVersion: v1, kind: Service, metadata: {name: s$1}, spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}}"; }
  standby_entries() { call fresh http://localhost:15021/stats/prometheus | awk '$1 == "meshstore_standby_entries" { print ($2 > 200 ? "complete" : $2) }'; }
  apply < <(for number in {1..200}; do service "$number"; done)
  apply < <(responding routed | sed s/web/s7/g)
  apply < <(policy "action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]")
  apply < <(manifest api | sed "s/SHA256/$(printf %s "$key" | sha256sum | cut -d' ' -f1)/")
  api="http://$(gateway_address edge)/db"
  expect status=401 call plain -H 'Host: api.test' "$api"
  expect status=200 call plain -H 'Host: api.test' -H "x-api-key: $key" "$api"
  expect routed call client http://s7/
  expect status=403 call client http://s200/admin
  # This pod has called nothing yet.
  apply <<<"{apiVersion: v1, kind: Pod, metadata: {name: fresh}, spec: {serviceAccountName: client, containers: [{name: app, image: $TOOLS_IMAGE}]}}"
  wait_for Ready pod/fresh
  expect complete standby_entries

  start_load plain api "curl -fsS -m 5 --rate 20/s --fail-early -H 'Host: api.test' -H 'x-api-key: $key' '$api?[1-20]'"
  stop_servers
  k exec fresh -c app -- curl -fsS -m 2 --fail-early 'http://s[8-200]/' >"$WORK/first-calls"
  [ "$(grep -c "URI=spiffe://[^/]*/ns/$NAMESPACE/sa/client" "$WORK/first-calls")" = 193 ] || fail "not all calls had mutual TLS"
  check routed call fresh http://s7/
  check status=403 call fresh http://s1/admin
  check Hostname=db-0 call fresh http://db-0.db:8080/
  check Hostname=plain call fresh "http://$(field pod/plain .status.podIP):8080/"
  check gitVersion call fresh --insecure https://kubernetes.default.svc/version
  check status=401 call plain -H 'Host: api.test' "$api"

  # No proxy can know this Service.
  apply < <(service 201)
  expect 'the control plane does not respond' call fresh -m 2 http://s201/
  stop_load plain api
  start_servers
  expect Hostname=web call fresh http://s201/
}

# A watch whose packets are dropped is restarted. That takes more than a minute.
silent_watch() {
  local server; server=$(server_address)
  apply < <(responding first-version)
  expect first-version call client http://web/
  defer nft delete table ip silence
  nft -f - <<NFT
table ip silence {
  chain input { type filter hook input priority 0; ip saddr ${server%:*} tcp dport 6443 ct state new ct mark set 1; }
  chain output { type filter hook output priority 0; ip daddr ${server%:*} tcp sport 6443 ct mark != 1 counter drop; }
}
NFT
  apply < <(responding second-version)
  check first-version call client http://web/
  TIMEOUT=60 expect second-version call client http://web/
  lacks "packets 0 " nft list table ip silence >/dev/null || fail "no watch was silenced"
}

# An idle cluster causes no write, in either direction. Another controller's entry in a route's status stays.
no_needless_write() {
  local seconds=15 revision writes
  ! is_long || seconds=130 # Each watch times out several times in that time.
  store_revision() { kubectl get --raw /api/v1/namespaces/meshstore-system/pods/meshstore-0:2381/proxy/metrics | grep ^etcd_debugging_mvcc_current_revision; }
  # Unlike a resourceVersion, these counters also show a write that changes nothing.
  api_writes() {
    kubectl get --raw /metrics | grep -E '^apiserver_request_total.*verb="(POST|PUT|PATCH|APPLY|DELETE)"' |
      grep -E 'istio\.io|meshstore\.io|gateway\.networking|events\.k8s|webhookconfigurations|"(configmaps|deployments|services)"'
  }
  is_idle() { local before; before=$(store_revision && api_writes) && sleep "$seconds" && diff <(echo "$before") <(store_revision && api_writes); }
  status_writes() { api_writes | grep 'resource="httproutes".*subresource="status"'; }

  apply < <(responding idle)
  apply < <(manifest two-parents)
  expect edge field httproute/two-parents '.status.parents[*].parentRef.name'
  k patch httproute/two-parents --subresource status --type json -p '[{"op": "add", "path": "/status/parents/-", "value": {
    "parentRef": {"name": "foreign"}, "controllerName": "example.com/other", "conditions": [
      {"type": "Accepted", "status": "True", "reason": "Accepted", "message": "", "lastTransitionTime": "2020-01-01T00:00:00Z"}]}}]'

  revision=$(store_revision)
  writes=$(status_writes)
  k patch httproute/two-parents --type merge -p '{"spec": {"hostnames": ["changed.example"]}}'
  expect 2 field httproute/two-parents '.status.parents[?(@.parentRef.name=="edge")].conditions[0].observedGeneration'
  expect True field httproute/two-parents '.status.parents[?(@.parentRef.name=="edge")].conditions[?(@.type=="Programmed")].status'
  check example.com/other field httproute/two-parents '.status.parents[*].controllerName'
  [[ $(store_revision) != "$revision" && $(status_writes) != "$writes" ]] || fail "the counters do not show a write"

  # The pods of earlier behaviours may still be terminating.
  TIMEOUT=$((TIMEOUT + seconds)) eventually is_idle
}

# A Gateway serves a renewed Secret without a restart. Its Deployment is recreated if deleted, keeps its `replicas`, and is garbage-collected with it.
gateway_lifecycle() {
  local deployment=deployment/secure-meshstore url pods uid
  gateway_pods() {
    k get pods -l gateway.networking.k8s.io/gateway-name=secure -o jsonpath='{.items[*].metadata.uid} {.items[*].status.containerStatuses[*].restartCount}'
  }
  apply_certificate secure first
  apply < <(manifest secure)
  wait_for Programmed gtw/secure
  url=https://$(gateway_address secure)/
  expect Hostname=web call plain --insecure "$url"
  check CN=first call_verbose plain --insecure "$url"

  pods=$(gateway_pods)
  apply_certificate secure renewed
  expect CN=renewed call_verbose plain --insecure "$url"
  [ "$(gateway_pods)" = "$pods" ] || fail "the gateway has restarted"

  uid=$(field $deployment .metadata.uid)
  k delete $deployment
  eventually lacks "$uid" field $deployment .metadata.uid
  k rollout status --timeout "${TIMEOUT}s" $deployment
  expect Hostname=web call plain --insecure "$url"

  k scale $deployment --replicas 0
  k patch gtw/secure --type merge -p '{"spec": {"infrastructure": {"labels": {"colour": "blue"}}}}'
  expect blue field $deployment .metadata.labels.colour
  check 0 field $deployment .spec.replicas

  k delete gtw/secure
  eventually lacks secure-meshstore k get deployments,services,serviceaccounts -o name
}

# The store has a Secret only while a resource references it.
referenced_secrets() {
  secrets() { cli mesh get secrets -n "$NAMESPACE"; }
  apply_certificate unnamed unnamed
  apply_certificate secure secure
  apply < <(manifest secure)
  expect secure secrets
  lacks unnamed secrets || fail "the store has an unreferenced Secret"
  k delete gtw/secure
  eventually lacks secure secrets
}

# Injection works after the roots and the webhook's certificate are rotated. Without servers, only pods that need a sidecar fail.
webhook_availability() {
  local ca root
  ca=$(cli identity rotate --status | awk '$2 == "active" { print $1 }')
  # A line with the serial number.
  root=$(cli identity bundle | sed -n 2p)
  webhook_roots() { kubectl get mutatingwebhookconfiguration meshstore -o jsonpath='{.webhooks[0].clientConfig.caBundle}' | base64 -d; }
  is_replaced() { cli identity rotate --status | awk -v old="$ca" '$2 == "active" && $1 != old' | grep .; }
  check "$root" webhook_roots

  cli identity rotate --follow 1
  eventually is_replaced
  # It fails if the mesh has removed the old CA already.
  cli identity rotate --remove-now --force || true
  eventually lacks "$root" webhook_roots
  expect meshstore-proxy injected_containers
  defer k delete pod/rotated --wait=false
  k run rotated --image "$TOOLS_IMAGE"
  wait_for Ready pod/rotated
  expect Hostname=web k exec rotated -c rotated -- curl -sS -m 5 http://web/

  stop_servers
  check "failed calling webhook" injected_containers
  kubectl -n "$NAMESPACE-unlabelled" run unaffected --image "$TOOLS_IMAGE"
  kubectl -n "$NAMESPACE-unlabelled" wait --timeout "${TIMEOUT}s" --for condition=Ready pod/unaffected
  start_servers
}
