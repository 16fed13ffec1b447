# shellcheck shell=bash
# The steady traffic, and the count of its failed calls. day-two.sh and istio-migration.sh source this file.
# main.go describes the lines in $CALLS.
CALLS=$KUBE_DIR/logs/calls FLOWS=()

now() { date +%s%3N; }

# The pod stays on node 1, which no step drains or disconnects.
start_caller() { # NAME FLOW=URL...
  local flows=("${@:2}")
  FLOWS+=("${flows[@]%%=*}")
  k create serviceaccount "$1"
  k apply -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $1}}
spec:
  nodeName: $NODE1
  serviceAccountName: $1
  restartPolicy: Never
  containers:
  - name: app
    image: $LOAD_IMAGE
    args: [/calls/$NAMESPACE-$1.log $(printf ', "%s"' "${flows[@]}")]
    resources: {requests: {cpu: 50m}}
    volumeMounts: [{name: calls, mountPath: /calls}]
  volumes: [{name: calls, hostPath: {path: $CALLS}}]
YAML
}

# Has the API server admit a pod with a sidecar, twice a second. kubectl would need too much CPU for that.
admit_pods() {
  local token url start response
  token=$(kubectl config view --raw --minify -o jsonpath='{.users[0].user.token}')
  url=$(kubectl config view --minify -o jsonpath='{.clusters[0].cluster.server}')/api/v1/namespaces/$NAMESPACE/pods
  while sleep 0.5; do
    start=$(now)
    response=$(curl -sSk -m 15 -H "authorization: Bearer $token" -H 'content-type: application/json' "$url?dryRun=All" \
      -d '{"metadata": {"name": "dry"}, "spec": {"containers": [{"name": "app", "image": "app:1"}]}}' 2>&1) || true
    if [[ $response == *meshstore-proxy* ]]; then echo "$start admission ok"; else echo "$start admission lost $(tr -s '\n ' ' ' <<<"$response" | cut -c-400)"; fi
  done >>"$CALLS/admission.log"
}

start_traffic() {
  mkdir -p "$CALLS"
  within sidecar start_caller client sidecar-to-node-http="http://web.$BASE-node:8080" sidecar-to-node-grpc="grpc://web.$BASE-node:7070" \
    sidecar-to-node-tcp="redis://redis.$BASE-node:6379"
  within node start_caller client node-to-sidecar-http="http://web.$BASE-sidecar:8080" node-to-sidecar-grpc="grpc://web.$BASE-sidecar:7070" \
    node-to-sidecar-tcp="redis://redis.$BASE-sidecar:6379" node-to-node-http=http://web:8080
  # Each of these calls opens a connection. They use addresses, because an outage of the API server can make CoreDNS unready.
  within sidecar start_caller intruder denied-to-sidecar="denied://$(within sidecar field service/web .spec.clusterIP):8080" \
    denied-to-node="denied://$(within node field service/web .spec.clusterIP):8080"
  start_caller client gateway-to-sidecar-http="http://$GATEWAY:80#sidecar.test" gateway-to-node-http="http://$GATEWAY:80#node.test" \
    gateway-to-node-grpc="grpc://$GATEWAY:80#grpc.node.test" \
    plaintext-to-sidecar="plaintext://all.$BASE-sidecar:8080" plaintext-to-node="plaintext://all.$BASE-node:8080"
  FLOWS+=(admission)
  within sidecar admit_pods &
}

# Lets the current step have failures whose "FLOW OUTCOME" matches. They are still counted and shown.
tolerate() { echo "$1" >"$WORK/tolerated"; } # REGEX

# Whether each flow has finished a call that started after a time. A flow makes one call at a time, so all earlier ones are recorded then.
have_all_called() { # TIME OUTCOME-REGEX
  awk -v since="$1" -v outcome="$2" -v flows="${FLOWS[*]}" '
    $1 >= since && $3 ~ outcome { called[$2] = 1 }
    { last[$2] = $0 }
    END {
      for (i = split(flows, flow, " "); i > 0; i--) if (!(flow[i] in called)) { print "\n" flow[i] " has not recovered. Its last call: " last[flow[i]]; status = 1 }
      exit status
    }' <(tail -qn 400 "$CALLS"/*.log)
}

# Prints the failures among the calls that started in a period, and writes their count to $WORK/count. Fails unless all are tolerated.
count_calls() { # FROM TO
  awk -v from="$1" -v to="$2" -v tolerated="$(<"$WORK/tolerated")" -v count="$WORK/count" '
    $1 < from || $1 >= to { next }
    { calls++ }
    $3 == "ok" { next }
    {
      kind = $2 " " $3
      if (tolerated != "" && kind ~ tolerated) expected++; else unexpected[$3]++
      if (++failures[kind] <= 3) printf "  after %.1f s: %s\n", ($1 - from) / 1000, $0
      last[kind] = ($1 - from) / 1000
    }
    END {
      for (kind in failures) printf "%s: %d calls, the last after %.1f s\n", kind, failures[kind], last[kind]
      printf "%6d %6d %6d %9d\n", calls, unexpected["lost"], unexpected["passed"], expected >count
      exit (unexpected["lost"] + unexpected["passed"] > 0)
    }' "$CALLS"/*.log
}
