"""The rows of the table: what each one measures, and on which proxies. Every row starts fresh processes."""

import statistics
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial

import workloads
from processes import Sandbox, find_program, free_port
from proxies import Deployment, Meshstore, Topology, envoy, nginx
from workloads import HTTP, HTTP_BY_HTTP2, HTTP_WITH_SCRIPT, IPERF, REDIS, Upstream

Proxy = Callable[[Sandbox, Topology, int], Deployment]
# The values of one row, by column.
Values = dict[str, float]


@dataclass
class Plan:
    """The columns of a run, and how long it measures."""

    builds: dict[str, Meshstore]
    peers: dict[str, Proxy]
    rounds: int
    seconds: int

    def proxies(self, topology: Topology) -> dict[str, Proxy]:
        """Returns the columns that support the topology."""
        if topology is Topology.LUA_GATEWAY:
            return self.builds | {name: proxy for name, proxy in self.peers.items() if proxy is envoy}
        columns = self.builds | self.peers
        return {name: proxy for name, proxy in columns.items() if proxy is not nginx or topology is Topology.GATEWAY}


@dataclass
class Row:
    """A row of the table, and a panel of the chart."""

    subject: str
    unit: str
    measure: Callable[[Plan], Values]
    better: str = "lower"


@contextmanager
def deploy(name: str, proxy: Proxy, topology: Topology, upstream: Upstream) -> Iterator[Deployment]:
    """Starts an upstream and its proxies, and waits until one request has passed."""
    print(f"  {name}: starting", file=sys.stderr)
    with Sandbox() as sandbox:
        port = free_port()
        upstream.start(sandbox, port)
        deployment = proxy(sandbox, topology, port)
        sandbox.eventually(lambda: upstream.probe(deployment))
        yield deployment


def interleave(topology: Topology, upstream: Upstream, sample: Callable, plan: Plan) -> Values:
    """Returns medians after a warm-up. The columns are interleaved, so that the machine's noise affects them alike."""
    with ExitStack() as stack:
        deployments = {}
        for name, proxy in plan.proxies(topology).items():
            deployments[name] = stack.enter_context(deploy(name, proxy, topology, upstream))
            sample(deployments[name], 1)
        samples = {name: [] for name in deployments}
        for number in range(1, plan.rounds + 1):
            for name, deployment in deployments.items():
                print(f"  {name}: round {number} of {plan.rounds}", file=sys.stderr)
                samples[name].append(sample(deployment, plan.seconds))
    return {name: statistics.median(values) for name, values in samples.items()}


def once(topology: Topology, upstream: Upstream, sample: Callable, proxies: dict[str, Proxy]) -> Values:
    """Takes one sample for each column, of a quantity that the machine's load does not affect."""
    values = {}
    for name, proxy in proxies.items():
        with deploy(name, proxy, topology, upstream) as deployment:
            values[name] = sample(deployment)
    return values


def cpu(subject: str, topology: Topology, load: Callable, upstream: Upstream = HTTP, per: str = "request") -> Row:
    """CPU time under a load. Both proxies of a pair count."""
    sample = partial(workloads.cpu_per_operation, load)
    return Row(subject, f"CPU µs per {per}", partial(interleave, topology, upstream, sample))


def bulk(subject: str) -> Row:
    """Throughput of one TCP connection through a pair."""
    return Row(subject, "Gbit/s", partial(interleave, Topology.TCP_PAIR, IPERF, workloads.bulk_throughput), "higher")


def idle_connection(subject: str, topology: Topology, upstream: Upstream, request: Callable) -> Row:
    """Memory of a connection. What a proxy preallocates, as nginx does, counts for the idle process instead."""
    sample = partial(workloads.connection_memory, request)
    return Row(subject, "KiB in one proxy", lambda plan: once(topology, upstream, sample, plan.proxies(topology)))


def idle_process(subject: str, field: str) -> Row:
    """Memory after one request. Our sidecars have their default workers; the others are gateways with one worker."""

    def sample(deployment: Deployment) -> float:
        return workloads.settled_memory_kib(deployment, field) / 1024

    def measure(plan: Plan) -> Values:
        builds = {name: replace(build, limits=()) for name, build in plan.builds.items()}
        return once(Topology.HTTP_PAIR, HTTP, sample, builds) | once(Topology.GATEWAY, HTTP, sample, plan.peers)

    return Row(subject, "MiB", measure)


def idle_run(plan: Plan) -> Values:
    """Returns the CPU time of `meshstore run` with one port and no traffic. The application does not count."""
    values = {}
    for name, build in plan.builds.items():
        with Sandbox() as sandbox:
            pid = build.run_application(sandbox)
            values[name] = workloads.idle_cpu(pid)
            sandbox.check_alive()
            sandbox.stop(pid)
    return values


def instructions(subject: str, topology: Topology, *flags: str, upstream: Upstream = HTTP) -> Row:
    """User-space instructions of our builds. The flags are h2load's."""

    def measure(plan: Plan) -> Values:
        find_program("valgrind")
        builds = {name: replace(build, wrapper=workloads.CALLGRIND) for name, build in plan.builds.items()}
        return once(topology, upstream, lambda proxies: workloads.instructions_per_request(proxies, *flags), builds)

    return Row(subject, "instructions per request", measure)


def binary_size(plan: Plan) -> Values:
    """Returns the size of our builds, in MB."""
    return {name: build.binary.stat().st_size / 1e6 for name, build in plan.builds.items()}


ROWS = {
    "gateway-h1": cpu("Gateway, HTTP/1.1", Topology.GATEWAY, workloads.http1_load),
    "gateway-h2": cpu("Gateway, HTTP/2", Topology.GATEWAY, workloads.http2_load),
    "gateway-lua": cpu("Gateway, HTTP/1.1, Lua script", Topology.LUA_GATEWAY, workloads.http1_load, HTTP_WITH_SCRIPT),
    "pair-h1": cpu("Two sidecars, HTTP/1.1", Topology.HTTP_PAIR, workloads.http1_load),
    "pair-h2": cpu("Two sidecars, HTTP/2", Topology.HTTP_PAIR, workloads.http2_load),
    "tcp-bulk": bulk("Two sidecars, bulk TCP"),
    "tcp-connect": cpu("New mTLS connection", Topology.TCP_PAIR, workloads.connection_load, REDIS, per="connection"),
    "idle-tcp": idle_connection("Idle TCP connection, sidecar", Topology.TCP_PAIR, REDIS, workloads.redis_ping),
    "idle-h1": idle_connection("Idle HTTP/1.1 connection, gateway", Topology.GATEWAY, HTTP, workloads.http_get),
    "idle-private": idle_process("Idle sidecar, private memory", "Anonymous"),
    "idle-resident": idle_process("Idle sidecar, resident memory", "Rss"),
    "idle-cpu": Row("Idle sidecar of meshstore run", "CPU µs per second", idle_run),
    "binary": Row("Stripped binary", "MB", binary_size),
    "instructions-gateway-h1": instructions("Gateway, HTTP/1.1", Topology.GATEWAY, "--h1"),
    "instructions-gateway-h2": instructions("Gateway, HTTP/2", Topology.GATEWAY),
    "instructions-pair-h1": instructions("Two sidecars, HTTP/1.1", Topology.HTTP_PAIR, "--h1"),
    "instructions-pair-h2": instructions("Two sidecars, HTTP/2", Topology.HTTP_PAIR, upstream=HTTP_BY_HTTP2),
}
