"""Measures the memory of a gateway with many routes. The resources are those of gateway-api-bench's scale test."""

import http.client
from contextlib import closing
from dataclasses import replace

import workloads
from processes import BenchmarkError, Sandbox, free_port
from proxies import Deployment, Meshstore

NAMESPACES = 50
ROUTES_PER_NAMESPACE = 100


def private_memory(build: Meshstore) -> float:
    """Adds the routes to a running gateway with its default workers, and returns its private memory in MiB."""
    with Sandbox() as sandbox:
        port = free_port()
        upstream = free_port()
        workloads.HTTP.start(sandbox, upstream)
        server = build.start_control_plane(sandbox)
        apply = [build.binary, "mesh", "apply", "--server", server, "-f"]
        sandbox.eventually(lambda: sandbox.run(*apply, sandbox.render("meshstore-large-gateway.yaml", port=port)))
        pid = replace(build, limits=()).start_proxy(sandbox, server, "gateway", "edge")
        resources = sandbox.directory / "applications.yaml"
        for number in range(NAMESPACES):
            names = [f"app-{route}-{number}" for route in range(ROUTES_PER_NAMESPACE)]
            values = {"namespace": f"mesh-{number}", "upstream": upstream}
            texts = [sandbox.render("meshstore-application.yaml", name=name, **values).read_text() for name in names]
            resources.write_text("---\n".join(texts))
            sandbox.run(*apply, resources)
            sandbox.eventually(lambda name=names[-1]: call(port, name))
        return workloads.settled_memory_kib(Deployment(sandbox, [pid], port), "Anonymous") / 1024


def call(port: int, name: str) -> None:
    """Fails unless the gateway forwards a request to an application."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        connection.request("GET", f"/{name}", headers={"Host": f"{name}.example.com"})
        if (status := connection.getresponse().status) != http.client.OK:
            raise BenchmarkError(f"the route of {name} responds with status {status}")
