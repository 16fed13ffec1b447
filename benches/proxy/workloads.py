"""The upstream servers, and the clients that take one sample from a deployment. A failed request raises an error."""

import http.client
import json
import re
import socket
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from processes import BenchmarkError, Sandbox, cpu_seconds, extract, find_program, memory_kib, with_helpers
from proxies import Deployment, start_nginx

BODY = "x" * 1024
IDLE_CONNECTIONS = 2000
# Time for a proxy to release its buffers, before its memory is read.
SETTLE_SECONDS = 2
IDLE_SECONDS = 30
# The warm-up opens the upstream connections, so that their handshakes are not counted.
WARM_UP_REQUESTS = 640
COUNTED_REQUESTS = 3200
FIXED_REQUESTS_PER_SECOND = 1000
GET = b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
# Valgrind counts each byte of `rep movsb` and `rep stosb` as an instruction, so glibc must copy with vector loops.
NO_REP = "GLIBC_TUNABLES=glibc.cpu.x86_rep_movsb_threshold=0x10000000:glibc.cpu.x86_rep_stosb_threshold=0x10000000"
CALLGRIND = ("env", NO_REP, "valgrind", "--tool=callgrind", "--separate-threads=yes", "--instr-atstart=no")
# Each thread gets a file with one line for each system call. The proxy keeps the PID of the command.
STRACE = ("strace", "--daemonize", "-ff", "--output=strace")


@dataclass
class Upstream:
    """How to start a server on a port, and how to check that the proxies reach it."""

    start: Callable[[Sandbox, int], object]
    probe: Callable[[Deployment], object]


def start_redis(sandbox: Sandbox, port: int) -> None:
    """Debian's redis-tools has the server under another name, and no system service."""
    server = sandbox.directory / "redis-server"
    server.symlink_to(find_program("redis-check-rdb"))
    # Protected mode would reject a sidecar, which connects from 127.0.0.6.
    sandbox.start(server, "--bind", "127.0.0.1", "--port", port, "--save", "", "--protected-mode", "no")


HTTP = Upstream(
    start=lambda sandbox, port: start_nginx(sandbox, "nginx-upstream.conf", port=port, body=BODY),
    probe=lambda deployment: http_get(connect(deployment)),
)
# An HTTP/1.1 probe would leave an idle connection between two sidecars, which a single stream would then use.
HTTP_BY_HTTP2 = Upstream(start=HTTP.start, probe=lambda deployment: h2load(deployment, "-n1"))
# Envoy forwards a request after a script's error, so the probe looks for the script's header.
HTTP_WITH_SCRIPT = Upstream(
    start=HTTP.start, probe=lambda deployment: extract("(x-frame-options)", http_get(connect(deployment)))
)
REDIS = Upstream(start=start_redis, probe=lambda deployment: redis_ping(connect(deployment)))
IPERF = Upstream(
    start=lambda sandbox, port: sandbox.start("iperf3", "--server", "--bind=127.0.0.1", f"--port={port}"),
    probe=lambda deployment: bulk_throughput(deployment, 1),
)


def connect(deployment: Deployment) -> socket.socket:
    """Opens a connection to the client's proxy."""
    return socket.create_connection(("127.0.0.1", deployment.port), timeout=10)


def http_get(connection: socket.socket) -> str:
    """Sends one request, and leaves the connection open. Returns the response's headers."""
    connection.sendall(GET)
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        if (body := response.read().decode()) != BODY:
            raise BenchmarkError(f"GET failed with status {response.status}: {body}")
        return str(response.headers)


def redis_ping(connection: socket.socket) -> None:
    """Sends one command, and leaves the connection open."""
    connection.sendall(b"PING\r\n")
    if (response := connection.recv(64)) != b"+PONG\r\n":
        raise BenchmarkError(f"PING failed with the response {response!r}")


def http1_load(deployment: Deployment, seconds: int) -> int:
    """Saturates 64 connections, and returns the number of requests."""
    url = f"http://127.0.0.1:{deployment.port}/"
    output = deployment.sandbox.run("wrk", "-t1", "-c64", f"-d{seconds}", url, timeout=seconds + 60)
    if "Non-2xx" in output or "Socket errors" in output:
        raise BenchmarkError(f"requests failed:\n{output}")
    return int(extract(r"([1-9]\d*) requests in", output))


def http2_load(deployment: Deployment, seconds: int) -> int:
    """Saturates 8 connections with 32 streams each, and returns the number of requests."""
    return h2load(deployment, "-c8", "-m32", f"-D{seconds}", timeout=seconds + 60)


def h2load(deployment: Deployment, *flags: str, timeout: int = 120) -> int:
    """Runs h2load, and returns the number of requests."""
    url = f"http://127.0.0.1:{deployment.http2_port or deployment.port}/"
    output = deployment.sandbox.run("h2load", *flags, url, timeout=timeout)
    requests = int(extract(r"([1-9]\d*) done,", output))
    # h2load counts a response without a reason phrase as failed. HAProxy 2.6 sends none after a hop over HTTP/2.
    # The total size of the bodies then shows that all requests have succeeded.
    has_succeeded = " 0 failed," in output or f"({requests * len(BODY)}) data" in output
    if not has_succeeded or " 0 errored, 0 timeout" not in output or " 0 3xx, 0 4xx, 0 5xx" not in output:
        raise BenchmarkError(f"requests failed:\n{output}")
    return requests


def connection_load(deployment: Deployment, seconds: int) -> int:
    """Opens one connection after another for one command each, and returns their number."""
    # A fixed count: a fast proxy would otherwise fill the ephemeral ports with sockets in TIME_WAIT.
    count = 300 * seconds
    for _ in range(count):
        with connect(deployment) as connection:
            redis_ping(connection)
    return count


def cpu_per_operation(load: Callable[[Deployment, int], int], deployment: Deployment, seconds: int) -> float:
    """Returns the CPU time of all proxies for one operation of the load, in µs."""
    before = sum(map(cpu_seconds, deployment.pids))
    operations = load(deployment, seconds)
    return (sum(map(cpu_seconds, deployment.pids)) - before) / operations * 1e6


def latency(percentile: int, deployment: Deployment, seconds: int) -> float:
    """Returns a percentile of the latency of one HTTP/1.1 connection at a fixed rate, in µs.

    A request that has to wait for the previous response counts from the time when it was due. Otherwise one long pause
    would count as only one slow request (coordinated omission).
    """
    latencies = []
    with connect(deployment) as connection:
        first = time.perf_counter()
        for number in range(FIXED_REQUESTS_PER_SECOND * seconds):
            start = first + number / FIXED_REQUESTS_PER_SECOND
            if (pause := start - time.perf_counter()) > 0:
                time.sleep(pause)
                start = time.perf_counter()
            connection.sendall(GET)
            response = b""
            while not response.endswith(BODY.encode()):
                if not (received := connection.recv(4096)):
                    raise BenchmarkError(f"the connection closed after the response {response!r}")
                response += received
            latencies.append(time.perf_counter() - start)
    return statistics.quantiles(latencies, n=100)[percentile - 1] * 1e6


def bulk_throughput(deployment: Deployment, seconds: int) -> float:
    """Returns the throughput of one connection, in Gbit/s."""
    # The server of iperf3 reopens its listener after each test, and a probe would count as the next test.
    time.sleep(0.5)
    flags = ["--client=127.0.0.1", f"--port={deployment.port}", f"--time={seconds}", "--json"]
    report = json.loads(deployment.sandbox.run("iperf3", *flags, timeout=seconds + 60))
    if "error" in report:
        raise BenchmarkError(f"iperf3 failed: {report['error']}")
    return report["end"]["sum_received"]["bits_per_second"] / 1e9


def settled_memory_kib(deployment: Deployment, field: str) -> float:
    """Returns the mean memory of the proxies once they are idle."""
    time.sleep(SETTLE_SECONDS)
    return sum(memory_kib(pid, field) for pid in deployment.pids) / len(deployment.pids)


def idle_cpu(pid: int) -> float:
    """Returns the CPU time of an idle process and its helper processes, in µs per second."""
    time.sleep(SETTLE_SECONDS)
    pids = with_helpers(pid)
    before = sum(map(cpu_seconds, pids))
    time.sleep(IDLE_SECONDS)
    return (sum(map(cpu_seconds, pids)) - before) / IDLE_SECONDS * 1e6


def connection_memory(request: Callable[[socket.socket], object], deployment: Deployment) -> float:
    """Returns what a connection that is idle after one request adds to one proxy's private memory, in KiB."""
    before = settled_memory_kib(deployment, "Anonymous")
    with ExitStack() as stack:
        connections = []
        for _ in range(IDLE_CONNECTIONS):
            connections.append(stack.enter_context(connect(deployment)))
            request(connections[-1])
        after = settled_memory_kib(deployment, "Anonymous")
        # A proxy must not save memory by closing connections.
        for connection in connections:
            request(connection)
    return (after - before) / IDLE_CONNECTIONS


def system_calls_per_request(flags: tuple[str, ...], deployment: Deployment) -> float:
    """Returns the system calls of all threads, for proxies that run under STRACE. The flags are h2load's."""

    def calls() -> int:
        return sum(path.read_bytes().count(b"\n") for path in deployment.sandbox.directory.glob("strace.*"))

    h2load(deployment, f"-n{WARM_UP_REQUESTS}", *flags)
    before = calls()
    requests = h2load(deployment, f"-n{COUNTED_REQUESTS}", *flags)
    return (calls() - before) / requests


def instructions_per_request(flags: tuple[str, ...], deployment: Deployment) -> float:
    """Returns the user-space instructions of the workers, for proxies that run under CALLGRIND. The flags are h2load's."""

    def command(*words: str) -> None:
        for pid in deployment.pids:
            deployment.sandbox.run("vgdb", f"--pid={pid}", *words)

    command("instrumentation", "on")
    h2load(deployment, f"-n{WARM_UP_REQUESTS}", *flags)
    command("zero")
    requests = h2load(deployment, f"-n{COUNTED_REQUESTS}", *flags)
    command("dump")
    return sum(worker_instructions(deployment.sandbox, pid) for pid in deployment.pids) / requests


def worker_instructions(sandbox: Sandbox, pid: int) -> int:
    """Reads the count of the worker thread from the first dump, whose files have Valgrind's own thread numbers."""
    scheduler = sandbox.run("vgdb", f"--pid={pid}", "v.info", "scheduler")
    # A thread that has exited has the lwpid 0.
    threads = re.findall(r"Thread (\d+): .*lwpid ([1-9]\d*)", scheduler)
    for number, task in threads:
        if len(threads) == 1 or Path(f"/proc/{pid}/task/{task}/comm").read_text() == "proxy-0\n":
            dump = sandbox.directory / f"callgrind.out.{pid}.1-{int(number):02}"
            return int(extract(r"^totals: (\d+)", dump.read_text()))
    raise BenchmarkError("the proxy has no thread named proxy-0")
