"""Starts meshstore, Envoy, nginx or HAProxy in front of an upstream server, with one worker for each proxy."""

import json
import sys
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

from processes import TEMPLATES, Sandbox, extract, find_program, free_port

# The script of a Lua gateway, quoted for YAML.
SCRIPT = json.dumps((TEMPLATES / "headers.lua").read_text())
# The Gateway API selects the proxies of a Gateway by this label.
GATEWAY_LABEL = "gateway.networking.k8s.io/gateway-name=edge"


class Topology(Enum):
    """The proxies between the client and the upstream. The two sidecars of a pair use mTLS."""

    GATEWAY = auto()
    LUA_GATEWAY = auto()
    HTTP_PAIR = auto()
    TCP_PAIR = auto()

    @property
    def is_gateway(self) -> bool:
        """Whether there is only one proxy."""
        return self in (Topology.GATEWAY, Topology.LUA_GATEWAY)


@dataclass
class Deployment:
    """Running proxies, from the upstream's to the client's, and the port for clients."""

    sandbox: Sandbox
    pids: list[int]
    port: int
    # nginx before 1.25 cannot serve HTTP/1.1 and cleartext HTTP/2 on one port.
    http2_port: int | None = None


@dataclass
class Meshstore:
    """Starts a control plane and its proxies. `wrapper` is a command that runs each proxy."""

    binary: Path
    wrapper: tuple[str, ...] = ()
    limits: tuple[str, ...] = ("--limit=workers=1",)

    def __call__(self, sandbox: Sandbox, topology: Topology, upstream: int) -> Deployment:
        port = free_port()
        server = self.start_control_plane(sandbox)
        protocol = "tcp" if topology is Topology.TCP_PAIR else "http"
        template = "meshstore-gateway.yaml" if topology.is_gateway else "meshstore-pair.yaml"
        resources = sandbox.render(template, port=port, upstream=upstream, protocol=protocol)
        sandbox.eventually(lambda: sandbox.run(self.binary, "mesh", "apply", "-f", resources, "--server", server))
        if topology is Topology.LUA_GATEWAY:
            extension = sandbox.render("meshstore-script.yaml", script=SCRIPT)
            sandbox.run(self.binary, "mesh", "apply", "-f", extension, "--server", server)
        if topology.is_gateway:
            return Deployment(sandbox, [self.start_proxy(sandbox, server, "gateway", "edge")], port)
        inbound = f"--inbound={protocol}=127.0.0.1:{free_port()}:{upstream}:{protocol}"
        outbound = f"--tcp-outbound=127.0.0.1:{port}=web:80" if protocol == "tcp" else f"--http-outbound={port}"
        # iperf3 would take a health check for a client.
        web = self.start_proxy(sandbox, server, "sidecar", "web", inbound, "--health=none")
        client = self.start_proxy(sandbox, server, "sidecar", "client", outbound)
        return Deployment(sandbox, [web, client], port)

    def run_application(self, sandbox: Sandbox) -> int:
        """Starts a server under `meshstore run`, and returns the PID of that once the workload is registered."""
        server = f"--server={self.start_control_plane(sandbox)}"
        port = free_port()
        sandbox.eventually(lambda: sandbox.run(self.binary, "mesh", "get", "services", server))
        flags = [server, "--service=web", f"--port={port}", "--capture=namespace"]
        pid = sandbox.start(self.binary, "run", *flags, "--", sys.executable, "-m", "http.server", port)
        entries = [self.binary, "mesh", "get", "workloadentries", server]
        sandbox.eventually(lambda: extract(r"(web-)", sandbox.run(*entries)))
        return pid

    def start_control_plane(self, sandbox: Sandbox) -> str:
        """Returns the address of a new server's control plane port."""
        address = f"127.0.0.1:{free_port()}"
        store = f"http://127.0.0.1:{free_port()}"
        sandbox.run(self.binary, "cluster", "bootstrap")
        sandbox.start(self.binary, "server", "--listen-mesh-addr", address, "--listen-client-urls", store)
        return address

    def start_proxy(self, sandbox: Sandbox, server: str, role: str, service_account: str, *flags: str) -> int:
        """Returns the PID of a new sidecar or gateway."""
        labels = GATEWAY_LABEL if role == "gateway" else f"app={service_account}"
        common = [f"--server={server}", f"--labels={labels}"]
        create_token = ["cluster", "token", "create", f"default/{service_account}", "--output-dir", service_account]
        sandbox.run(self.binary, *create_token, *common)
        identity = [
            f"--service-account={service_account}",
            f"--token-file={service_account}/token",
            f"--trust-bundle={service_account}/ca.crt",
        ]
        admin = f"--admin=127.0.0.1:{free_port()}"
        return sandbox.start(*self.wrapper, self.binary, "proxy", role, *common, *identity, admin, *self.limits, *flags)


def envoy(sandbox: Sandbox, topology: Topology, upstream: int) -> Deployment:
    """Starts Envoy with a static configuration."""
    mode = "tcp" if topology is Topology.TCP_PAIR else "http"
    filters = "*lua, *router" if topology is Topology.LUA_GATEWAY else "*router"
    common = {"mode": mode, "filters": filters, "script": SCRIPT}

    def start(port: int, to: int, accept: str = "plaintext", connect: str = "plaintext", codec: str = "http1") -> int:
        config = sandbox.render("envoy.yaml", port=port, to=to, accept=accept, connect=connect, codec=codec, **common)
        return sandbox.start("envoy", "-c", config, "--concurrency", 1, "--disable-hot-restart", "-l", "warn")

    port = free_port()
    if topology.is_gateway:
        return Deployment(sandbox, [start(port, upstream)], port)
    create_certificates(sandbox)
    inbound = free_port()
    pids = [start(inbound, upstream, accept="mtls_server"), start(port, inbound, connect="mtls_client", codec="http2")]
    return Deployment(sandbox, pids, port)


def haproxy(sandbox: Sandbox, topology: Topology, upstream: int, wrapper: tuple[str, ...] = ()) -> Deployment:
    """Starts HAProxy. Like Envoy's, its HTTP pair uses HTTP/2 between the proxies."""
    mode = "tcp" if topology is Topology.TCP_PAIR else "http"

    def start(port: int, to: int, accept: str = "", connect: str = "") -> int:
        config = sandbox.render("haproxy.cfg", mode=mode, port=port, to=to, accept=accept, connect=connect)
        return sandbox.start(*wrapper, find_program("haproxy"), "-db", "-f", config)

    port = free_port()
    if topology is Topology.GATEWAY:
        return Deployment(sandbox, [start(port, upstream)], port)
    create_certificates(sandbox)
    inbound = free_port()
    mtls = "ssl crt peer.crt ca-file ca.crt verify required" + (" alpn h2" if mode == "http" else "")
    return Deployment(sandbox, [start(inbound, upstream, accept=mtls), start(port, inbound, connect=mtls)], port)


def nginx(sandbox: Sandbox, topology: Topology, upstream: int) -> Deployment:
    """Starts nginx as a gateway."""
    assert topology is Topology.GATEWAY
    port = free_port()
    http2_port = free_port()
    pid = start_nginx(sandbox, "nginx-gateway.conf", port=port, http2_port=http2_port, to=upstream)
    return Deployment(sandbox, [pid], port, http2_port)


def no_proxy(sandbox: Sandbox, _topology: Topology, upstream: int) -> Deployment:
    """Lets the client call the upstream directly."""
    return Deployment(sandbox, [], upstream)


def start_nginx(sandbox: Sandbox, template: str, **values: object) -> int:
    """Starts nginx with the `server` block of a template, and returns its PID."""
    config = sandbox.render("nginx.conf", server=sandbox.render(template, **values))
    return sandbox.start("nginx", "-p", sandbox.directory, "-c", config)


def create_certificates(sandbox: Sandbox) -> None:
    """Creates a CA, and a P-256 certificate that both proxies of a pair use."""
    request = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for arguments in [
        f"{request} -x509 -subj /CN=ca -keyout ca.key -out ca.crt",
        f"{request} -subj /CN=peer -keyout peer.crt.key -out peer.csr",
        "x509 -req -in peer.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out peer.crt",
    ]:
        sandbox.run("openssl", *arguments.split())
