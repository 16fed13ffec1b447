#!/usr/bin/env python3
"""Measures what the proxy costs, compared with Envoy, nginx and HAProxy, and prints a Markdown table.

All traffic is on loopback. Each proxy under load has one worker, sidecars use mTLS, and HTTP responses have 1 KiB.
CPU time and throughput are medians of interleaved rounds. Memory and instructions are measured once.
"""

import argparse
import resource
import signal
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True
import report
from processes import BenchmarkError, Sandbox
from proxies import Meshstore, envoy, haproxy, nginx
from rows import ROWS, Plan

PEERS = {"Envoy": envoy, "nginx": nginx, "HAProxy": haproxy}
EXAMPLES = """examples:
  benches/proxy/run.py ./meshstore --before ./meshstore-old --chart proxy.svg
  benches/proxy/run.py ./meshstore --rows gateway-h1,pair-h1 --no-peers --rounds 9
  make bench BENCH=proxy BENCH_ARGS='--rows instructions-gateway-h1'"""


def parse_arguments() -> argparse.Namespace:
    """Parses and validates the command line."""
    rows = "".join(f"  {name:25}{row.subject}: {row.unit}\n" for name, row in ROWS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"rows:\n{rows}\n{EXAMPLES}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    option = parser.add_argument
    option("binary", type=Path, metavar="BINARY", help="a release build of meshstore")
    option("--before", type=Path, metavar="OLD_BINARY", help="another build to compare with")
    option("--rows", type=lambda names: names.split(","), default=ROWS, metavar="NAME,...", help="only these rows")
    option("--no-peers", action="store_true", help="skip Envoy, nginx and HAProxy")
    option("--rounds", type=int, default=5, metavar="N", help="rounds after the warm-up (default: %(default)s)")
    option("--seconds", type=int, default=1, metavar="S", help="length of a round (default: %(default)s)")
    option("--chart", type=Path, metavar="FILE.svg", help="also write a chart")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.rows if name not in ROWS]:
        parser.error(f"unknown row {unknown[0]!r}. The rows are {', '.join(ROWS)}")
    if arguments.rounds < 1 or arguments.seconds < 1:
        parser.error("--rounds and --seconds must be at least 1")
    return arguments


def benchmark(arguments: argparse.Namespace, sandbox: Sandbox) -> None:
    """Measures the rows, and writes the table and the chart."""
    plan = Plan({}, {} if arguments.no_peers else PEERS, arguments.rounds, arguments.seconds)
    for name, binary in [("before", arguments.before), ("meshstore", arguments.binary)]:
        if binary:
            # All rows run a stripped copy: Valgrind starts faster, and a concurrent build cannot replace it.
            sandbox.run("strip", "-o", name, binary.resolve(strict=True))
            plan.builds[name] = Meshstore(sandbox.directory / name)
    results = []
    for name in arguments.rows:
        print(name, file=sys.stderr)
        values = ROWS[name].measure(plan)
        print("  " + ", ".join(f"{column} {report.number(values[column])}" for column in values), file=sys.stderr)
        results.append((ROWS[name], values))
    print(report.table(results, [*plan.builds, *plan.peers]))
    if arguments.chart:
        arguments.chart.write_text(report.chart(results), encoding="utf-8")


def main() -> None:
    arguments = parse_arguments()
    # SystemExit unwinds through the sandboxes, which stop their processes.
    for signal_number in [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]:
        signal.signal(signal_number, lambda number, _frame: sys.exit(128 + number))
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    try:
        with Sandbox() as sandbox:
            benchmark(arguments, sandbox)
    except (BenchmarkError, OSError, subprocess.TimeoutExpired) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
