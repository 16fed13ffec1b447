"""The rows of the table: what each one measures, and on which proxies. Every row starts fresh processes."""

import statistics
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial

import large_gateway
import workloads
from processes import Sandbox, free_port
from proxies import Deployment, Meshstore, Topology, envoy, haproxy, nginx, no_proxy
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

    def wrapped(self, wrapper: tuple[str, ...]) -> dict[str, Proxy]:
        """Returns our builds and HAProxy, each run by the command `wrapper`."""
        peers = {name: partial(proxy, wrapper=wrapper) for name, proxy in self.peers.items() if proxy is haproxy}
        return {name: replace(build, wrapper=wrapper) for name, build in self.builds.items()} | peers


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
    """Takes one sample for each column, of a quantity that the machine's load hardly affects."""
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


def many_routes(plan: Plan) -> Values:
    """Returns the private memory of our gateways with 5,000 routes and Services, in MiB."""
    return {name: large_gateway.private_memory(build) for name, build in plan.builds.items()}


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


def added_latency(percentile: int) -> Row:
    """A percentile of the latency through a pair, minus the same percentile without any proxy."""

    def measure(plan: Plan) -> Values:
        # A shorter round has too few requests above its p99.
        with_direct = replace(plan, peers=plan.peers | {"direct": no_proxy}, seconds=max(plan.seconds, 5))
        values = interleave(Topology.HTTP_PAIR, HTTP, partial(workloads.latency, percentile), with_direct)
        direct = values.pop("direct")
        return {name: value - direct for name, value in values.items()}

    return Row(f"Two sidecars, added p{percentile}", "µs", measure)


def counts(name: str, subject: str, topology: Topology, upstream: Upstream, *flags: str) -> dict[str, Row]:
    """The rows that count instructions and system calls. The last of h2load's `flags` puts 32 requests in flight."""

    def row(subject: str, unit: str, wrapper: tuple[str, ...], sample: Callable) -> Row:
        return Row(subject, f"{unit} per request", lambda plan: once(topology, upstream, sample, plan.wrapped(wrapper)))

    def instructions(subject: str, flags: tuple[str, ...]) -> Row:
        return row(subject, "instructions", workloads.CALLGRIND, partial(workloads.instructions_per_request, flags))

    system_calls = partial(workloads.system_calls_per_request, flags)
    return {
        f"instructions-{name}": instructions(subject, flags),
        f"lone-{name}": instructions(f"{subject}, lone request", flags[:-1]),
        f"syscalls-{name}": row(subject, "system calls", workloads.STRACE, system_calls),
    }


def binary_size(plan: Plan) -> Values:
    """Returns the size of our builds, in MB."""
    return {name: build.binary.stat().st_size / 1e6 for name, build in plan.builds.items()}


ROWS = {
    "gateway-h1": cpu("Gateway, HTTP/1.1", Topology.GATEWAY, workloads.http1_load),
    "gateway-h2": cpu("Gateway, HTTP/2", Topology.GATEWAY, workloads.http2_load),
    "gateway-lua": cpu("Gateway, HTTP/1.1, Lua script", Topology.LUA_GATEWAY, workloads.http1_load, HTTP_WITH_SCRIPT),
    "pair-h1": cpu("Two sidecars, HTTP/1.1", Topology.HTTP_PAIR, workloads.http1_load),
    "pair-h2": cpu("Two sidecars, HTTP/2", Topology.HTTP_PAIR, workloads.http2_load),
    "latency-p50": added_latency(50),
    "latency-p99": added_latency(99),
    "tcp-bulk": bulk("Two sidecars, bulk TCP"),
    "tcp-connect": cpu("New mTLS connection", Topology.TCP_PAIR, workloads.connection_load, REDIS, per="connection"),
    "idle-tcp": idle_connection("Idle TCP connection, sidecar", Topology.TCP_PAIR, REDIS, workloads.redis_ping),
    "idle-h1": idle_connection("Idle HTTP/1.1 connection, gateway", Topology.GATEWAY, HTTP, workloads.http_get),
    "idle-private": idle_process("Idle sidecar, private memory", "Anonymous"),
    "idle-resident": idle_process("Idle sidecar, resident memory", "Rss"),
    "gateway-routes": Row("Idle gateway with 5,000 routes", "MiB", many_routes),
    "idle-cpu": Row("Idle sidecar of meshstore run", "CPU µs per second", idle_run),
    "binary": Row("Stripped binary", "MB", binary_size),
    **counts("gateway-h1", "Gateway, HTTP/1.1", Topology.GATEWAY, HTTP, "--h1", "-c32"),
    **counts("gateway-h2", "Gateway, HTTP/2", Topology.GATEWAY, HTTP, "-m32"),
    **counts("pair-h1", "Two sidecars, HTTP/1.1", Topology.HTTP_PAIR, HTTP, "--h1", "-c32"),
    **counts("pair-h2", "Two sidecars, HTTP/2", Topology.HTTP_PAIR, HTTP_BY_HTTP2, "-m32"),
}
