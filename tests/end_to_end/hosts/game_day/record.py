"""Causes incidents in a running application, and records its traffic. See control/observe/testdata/README.md.

It runs on the member's host, with the variables of `meshstore context env`. Its arguments are the repository, and
`shop` or `gitea`.
"""

import collections
import pathlib
import struct
import subprocess
import sys
import time

REPOSITORY = pathlib.Path(sys.argv[1])
STEP_SECONDS = 5
ON_APP_2 = "ip netns exec $(ip netns identify | sed 's/0$/5/')"
LOSS = "type filter hook input priority 0; ip saddr 10.0.0.1-10.0.0.5 numgen random mod 4 0 drop;"
POLICY = """{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: lockdown},
  spec: {selector: {matchLabels: {app: redis}}, action: DENY, rules: [{}]}}"""
# The name of a recording, its number of steps, and the commands that cause and repair its incident.
SHOP = [
    ("healthy", 2, "", ""),
    ("bad_instance", 2, "echo 500 > ../10.0.0.6/catalog-3.status", "rm ../10.0.0.6/catalog-3.status"),
    ("failing_bank", 2, "echo 500 > ../10.0.0.9/bank.status", "rm ../10.0.0.9/bank.status"),
    ("retry_storm", 2, "echo 503 503 200 > ../10.0.0.5/payments-1.status", "rm ../10.0.0.5/payments-1.status"),
    (
        "wrong_policy",
        2,
        f"echo '{POLICY}' > policy.yaml; meshstore mesh apply -f policy.yaml --wait",
        "meshstore mesh delete -f policy.yaml",
    ),
    (
        "slow_redis",
        2,
        "redis-cli -s ../10.0.0.6/redis.sock -r -1 -i 0.02 client pause 1000 > /dev/null & echo $! > pid",
        "kill $(cat pid)",
    ),
    (
        "packet_loss",
        4,
        f"{ON_APP_2} nft 'table ip loss {{ chain in {{ {LOSS} }}; }}'",
        f"{ON_APP_2} nft delete table ip loss",
    ),
]
ON_GITEA = "ip netns exec $(ip netns identify | sed 's/0$/2/')"
FIREWALL = "type filter hook input priority 0; ip saddr 10.0.0.4 drop;"
UNTRUSTED = """{apiVersion: meshstore.io/v1, kind: RouteSettings, metadata: {name: login}, spec: {
  targetRefs: [{kind: VirtualService, name: gitea, sectionName: pages}],
  oidc: {issuer: "https://10.0.0.9:9443", clientId: gitea, secretName: login}}}"""
# Gitea needs some time to pass its health check again. The last incident is not repaired.
GITEA = [
    ("gitea_healthy", 4, "", ""),
    (
        "gitea_untrusted_provider",
        2,
        f"meshstore mesh get routesettings login -o yaml > login.yaml; echo '{UNTRUSTED}' | meshstore mesh apply -f -",
        "grep -v resourceVersion login.yaml | meshstore mesh apply -f - --wait && sleep 10",
    ),
    (
        "gitea_wrong_policy",
        4,
        f"echo '{POLICY.replace('redis', 'postgres')}' > policy.yaml; meshstore mesh apply -f policy.yaml --wait",
        "meshstore mesh delete -f policy.yaml && sleep 15",
    ),
    (
        "gitea_firewall",
        6,
        f"{ON_GITEA} nft 'table ip firewall {{ chain in {{ {FIREWALL} }}; }}'",
        f"{ON_GITEA} nft delete table ip firewall && sleep 10",
    ),
    ("gitea_stopped_postgres", 4, "kill -INT $(head -n 1 ../10.0.0.6/db/postmaster.pid)", ""),
]
# Health does not depend on these.
SKIPPED = {"request_bytes", "response_bytes", "duration_micros", "closed_connections"}


def protoc(flag, data):
    command = ["protoc", flag, "meshstore/internal/observe.proto"]
    return subprocess.check_output(command, input=data, cwd=REPOSITORY / "proto/proto")


def parse(lines):
    """Parses a message in protobuf's text format. Each field is a list."""
    message = collections.defaultdict(list)
    while (line := next(lines, "}").strip()) != "}":
        name, value = line.split(" ", 1)
        message[name.rstrip(":")].append(parse(lines) if value == "{" else value.strip('"'))
    return message


def reported_edges(until):
    """What the proxies have reported in the step before `until`."""
    query = f"local_only: true until: {until} seconds: {STEP_SECONDS}"
    request = protoc("--encode=meshstore.mesh.v1.ObserveRequest", query.encode())
    curl = (
        "curl -sSfk --http2 --cert $ETCDCTL_CERT --key $ETCDCTL_KEY -H content-type:application/grpc "
        "--data-binary @- https://10.0.0.1:15012/meshstore.mesh.v1.Observe/Traffic"
    )
    response = subprocess.check_output(curl, shell=True, input=struct.pack(">xI", len(request)) + request)
    text = protoc("--decode=meshstore.mesh.v1.TrafficResponse", response[5:]).decode()
    return parse(iter(text.splitlines()))["edges"]


def format_edge(edge):
    [source], [destination], [traffic] = edge["source"], edge["destination"], edge["traffic"]
    words = ["inbound" if edge["inbound"] else "outbound", "mtls" if edge["mutual_tls"] else "plaintext"]
    words += ["".join(name) or "-" for name in (source["workload"], destination["workload"], destination["service"])]
    for name, values in traffic.items():
        if name not in SKIPPED:
            texts = (one if isinstance(one, str) else f"{''.join(one['key']) or 0}:{one['value'][0]}" for one in values)
            words.append(f"{name}={','.join(texts)}")
    return " ".join(words) + "\n"


def record(name, steps, cause, repair):
    subprocess.run(cause, shell=True, check=True)
    # One whole step passes first, in which the requests from before the incident complete.
    first = int(time.time()) // STEP_SECONDS + 3
    ends = [(first + step) * STEP_SECONDS for step in range(steps)]
    time.sleep(ends[-1] - time.time())
    subprocess.run(repair, shell=True, check=True)
    paragraphs = ["".join(sorted(map(format_edge, reported_edges(end)))) for end in ends]
    (REPOSITORY / f"control/observe/testdata/{name}.txt").write_text("\n".join(paragraphs))


for recording in {"shop": SHOP, "gitea": GITEA}[sys.argv[2]]:
    record(*recording)
