#!/usr/bin/env python3
"""Records the files that a release writes, and what it reports about them: record.py BINARY

The result is the directory of that release beside this script. README.md describes it.
"""

import base64
import contextlib
import json
import os
import secrets
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

APP_PORT = 8080
API_SERVER_PORT = 6443
ADMIN_PORT = 15000
OUTBOUND_PORT = 15001
# 95 years, so that the lease outlasts the tests.
LEASE_SECONDS = 3_000_000_000
# The response to each request of the recorded traffic.
STATUSES = [200] * 5 + [404] * 3 + [500] * 2
# With these flags the member purges its log, so a replay of the journal cannot hide a loss in the state.
SERVER = "server --data-dir data --snapshot-count 10 --snapshot-catchup-entries 1"
ARCHIVED = ["data", "snapshot.db", "mesh.backup", "passphrase", "checkpoint.json", "kek", "proxy"]

RESOURCES = """
apiVersion: v1
kind: Service
metadata: {name: orders}
spec: {selector: {app: orders}, ports: [{name: http, port: 80}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: orders}
spec: {host: orders, subsets: [{name: v1, labels: {version: v1}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: orders}
spec: {selector: {matchLabels: {app: orders}}, action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]}
---
apiVersion: v1
kind: Secret
metadata: {name: orders}
stringData: {password: for tests only}
"""

ROUTE = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: orders}
spec: {hosts: [orders], http: [{timeout: 30s, route: [{destination: {host: orders, subset: v1}}]}]}
"""


class Handler(BaseHTTPRequestHandler):
    def respond(self, status: int, body: object) -> None:
        content = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_: object) -> None:
        """Keeps requests out of the output."""


class App(Handler):
    """Responds with the status that the path names."""

    def do_GET(self) -> None:
        self.respond(int(self.path.removeprefix("/")), {})


class ApiServer(Handler):
    """A Kubernetes API server without objects. It saves the Secret that a server applies as checkpoint.json."""

    def do_GET(self) -> None:
        self.respond(
            404, {"apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404}
        )

    def do_PATCH(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if "/secrets/meshstore-ca?" not in self.path:
            return self.do_GET()
        Path("checkpoint.new").write_bytes(body)
        Path("checkpoint.new").rename("checkpoint.json")
        return self.respond(200, json.loads(body))


def serve(port: int, handler: type[Handler]) -> None:
    threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", port), handler).serve_forever, daemon=True).start()


def get(port: int, target: str) -> tuple[int, bytes]:
    with contextlib.closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET", target)
        response = connection.getresponse()
        return response.status, response.read()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionError, subprocess.CalledProcessError):
            if condition():
                return
        time.sleep(0.3)
    raise TimeoutError(f"timeout after a minute, waiting for: {what}")


def run(command: str, stdin: str = "") -> str:
    return subprocess.check_output(["./meshstore", *command.split()], input=stdin, text=True)


def report(command: str) -> Any:
    return json.loads(run(f"{command} -o json"))


@contextlib.contextmanager
def running(command: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a process of the release. At the end of the block it is killed, unless it has exited."""
    with subprocess.Popen(["./meshstore", *command.split(), "--log-level", "error"]) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def server(flags: str = "") -> Iterator[None]:
    """Runs a server, and stops it by SIGTERM, so that it saves the last traffic."""
    with running(f"{SERVER} {flags}") as process:
        wait_until("the mesh API", lambda: run("mesh status"))
        yield
        process.terminate()
        if process.wait() != 0:
            raise RuntimeError(f"the server has exited with status {process.returncode}")


def sidecar(name: str, flags: str) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
    credentials = f"--trust-bundle credentials/ca.crt --token-file credentials/tokens/default.{name}.1"
    workload = f"--name {name} --service-account {name} --labels app={name},version=v1 --address 127.0.0.1"
    return running(f"proxy sidecar {credentials} {workload} {flags}")


def put(key: str, value: str, flags: str = "") -> int:
    return report(f"put {key} {value} {flags}")["header"]["revision"]


def write_first_half() -> int:
    """Writes keys, users, resources and certificates. Returns the compacted revision."""
    put("app/changed", "compacted")
    put("app/deleted", "soon")
    compacted = put("app/changed", "first")
    run(f"store compaction {compacted} --physical")
    put("app/changed", "second")
    run("store user add root:root")
    run("store user grant-role root root")
    run("store role add reader")
    run("store role grant-permission reader read app/ --prefix")
    run("mesh apply -f -", RESOURCES)
    for name in ["valid", "stolen", "leaked"]:
        run(f"identity issue default/{name} --out {name}")
    run("identity revoke default/stolen --reason stolen")
    return compacted


def write_second_half() -> int:
    """Changes what the first run of the server has written. Returns the ID of the lease."""
    put("app/changed", "third")
    run("del app/deleted")
    lease = report(f"store lease grant {LEASE_SECONDS}")["ID"]
    put("app/leased", "held", f"--lease {lease:x}")
    run("store user add alice:wonderland")
    run("store user grant-role alice reader")
    run("identity revoke --key leaked/tls.crt --reason leaked")
    return lease


def write_late_keys() -> list[str]:
    """Writes keys after the last flush, which the backup has caused. The log is purged beyond the first of them."""
    for number in range(25):
        put(f"late/{number:02}", "unflushed", "--user root:root")
    return run("get late/ --prefix --keys-only --user root:root").split()


def send_traffic() -> None:
    wait_until("the sidecar", lambda: get(ADMIN_PORT, "/ready")[0] == 200)
    wait_until("the workload", lambda: "orders" in run("mesh get workloadentries"))
    # The sidecar saves this change after its first configuration.
    run("mesh apply --wait -f -", ROUTE)
    for status in STATUSES:
        if get(OUTBOUND_PORT, f"http://orders/{status}")[0] != status:
            raise RuntimeError(f"the request for status {status} has failed")
    wait_until("the reports", lambda: [edge["requests"] for edge in traffic()] == [len(STATUSES)])


def traffic() -> list[dict[str, Any]]:
    fields = ["from", "to", "tls", "requests", "clientErrors", "serverErrors"]
    return [{field: edge[field] for field in fields} for edge in report("mesh graph --since 10m")["edges"]]


def store_content(compacted: int, lease: int) -> dict[str, Any]:
    revision = report("get app/changed")["header"]["revision"]
    history: list[dict[str, Any]] = []
    for at in range(compacted, revision + 1):
        kvs = report(f"get app/ --prefix --rev {at}")["kvs"]
        if not history or history[-1]["kvs"] != kvs:
            history.append({"revision": at, "kvs": kvs})
    return {
        "compacted": compacted,
        "revision": revision,
        "history": history,
        "hash": report(f"store endpoint hashkv --rev {revision}")[0]["HashKV"]["hash"],
        "lease": {"id": lease, "ttl": report(f"store lease timetolive {lease:x}")["granted-ttl"]},
        "users": {user: report(f"store user get {user}")["roles"] for user in report("store user list")["users"]},
    }


def resources() -> list[dict[str, Any]]:
    kinds = ["services", "destinationrules", "virtualservices", "authorizationpolicies", "peerauthentications"]
    items = [item for kind in kinds for item in report(f"mesh get {kind} -A")["items"]]
    return [{"kind": item["kind"], "metadata": item["metadata"], "spec": item["spec"]} for item in items]


def certificates() -> list[dict[str, Any]]:
    fields = ["spiffeId", "serial", "keyHash", "revoked"]
    return [{field: one[field] for field in fields} for one in report("identity list --all")["certificates"]]


def tree_head() -> dict[str, Any]:
    head = json.loads(run("identity list --tree-head"))
    return {field: head[field] for field in ["tree_size", "sha256_root_hash"]}


def record_mesh() -> dict[str, Any]:
    """Writes all files except the checkpoint. Returns their content, as the release reports it."""
    run(
        "cluster bootstrap --data-dir data --trust-domain example.org --join-token default/shop --join-token default/orders"
    )
    with server():
        compacted = write_first_half()
    serve(APP_PORT, App)
    # The sidecars outlive the server and are then killed, as in a crash during an outage.
    with contextlib.ExitStack() as sidecars:
        with server():
            lease = write_second_half()
            sidecars.enter_context(sidecar("shop", f"--state-dir proxy --http-outbound {OUTBOUND_PORT}"))
            sidecars.enter_context(
                sidecar("orders", f"--admin 127.0.0.1:15100 --inbound http=127.0.0.1:18080:{APP_PORT}")
            )
            send_traffic()
            expected = {
                "store": store_content(compacted, lease),
                "resources": resources(),
                "certificates": certificates(),
                "treeHead": tree_head(),
                "traffic": traffic(),
            }
            run("store auth enable")
            run("store snapshot save snapshot.db --user root:root")
            Path("passphrase").write_text("this passphrase is for tests only\n")
            run("backup mesh.backup --passphrase-file passphrase")
            expected["lateKeys"] = write_late_keys()
        # The sidecar delays a save by a fraction of a second, and does not report its end.
        time.sleep(2)
        expected["proxy"] = {
            "accepted": json.loads(get(ADMIN_PORT, "/config_dump")[1])["accepted"],
            "certs": json.loads(get(ADMIN_PORT, "/certs")[1]),
        }
    return expected | {"time": int(time.time())}


def record_checkpoint() -> None:
    """Runs the server as a pod of the StatefulSet, on a copy of the data directory, until it has saved a checkpoint."""
    serve(API_SERVER_PORT, ApiServer)
    kubeconfig = {
        "current-context": "fake",
        "contexts": [{"name": "fake", "context": {"cluster": "fake"}}],
        "clusters": [{"name": "fake", "cluster": {"server": f"http://127.0.0.1:{API_SERVER_PORT}"}}],
    }
    Path("kubeconfig").write_text(json.dumps(kubeconfig))
    Path("kek").write_bytes(base64.b64encode(secrets.token_bytes(32)))
    shutil.copytree("data", "volume/data")
    flags = (
        "--kubernetes --kubernetes-image meshstore --kubernetes-token-file token --listen-webhook-addr 127.0.0.1:15017"
    )
    # Release 0.4.0 has no external key-encryption key.
    kek = "--kek-file kek" if "--kek-file" in run("server --help") else ""
    os.environ["KUBECONFIG"] = "kubeconfig"
    with running(f"server --data-dir volume/data {flags} {kek}"):
        wait_until("the checkpoint", Path("checkpoint.json").exists)


def without_text_logs(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leaves out RocksDB's text logs, which describe the machine."""
    return None if Path(member.name).name.startswith("LOG") else member


def record(binary: Path) -> None:
    releases = Path(__file__).resolve().parent
    # RocksDB writes the host name into each table.
    socket.sethostname("example")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        os.environ.clear()
        os.environ["HOME"] = work
        Path("meshstore").symlink_to(binary)
        expected = record_mesh()
        record_checkpoint()
        directory = releases / run("--version").split()[1]
        directory.mkdir(exist_ok=True)
        (directory / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
        with tarfile.open(directory / "files.tar.gz", "w:gz") as archive:
            for name in ARCHIVED:
                archive.add(name, filter=without_text_logs)
    print(f"Recorded {directory}")


def enter_namespaces() -> None:
    """Gives this process its own ports and host name. That needs no privileges."""
    user, group = os.getuid(), os.getgid()
    os.unshare(os.CLONE_NEWUSER | os.CLONE_NEWNET | os.CLONE_NEWUTS)
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"0 {user} 1")
    Path("/proc/self/gid_map").write_text(f"0 {group} 1")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    enter_namespaces()
    record(Path(sys.argv[1]).resolve(strict=True))
