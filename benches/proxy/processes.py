"""Finds, starts and stops programs, and reads their CPU time and memory."""

import ctypes
import os
import random
import re
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from string import Template

CACHE = Path(os.environ.get("MESHSTORE_CACHE", Path.home() / ".cache/meshstore")).absolute()
TEMPLATES = Path(__file__).resolve().parent / "templates"
# Below Linux's ephemeral range, so that no outgoing connection takes a port before its listener does.
PORTS = iter(random.sample(range(20000, 32000), 12000))


class BenchmarkError(Exception):
    """A failure that invalidates the run."""


def find_program(name: str | Path) -> str:
    """Returns a program's path, and prefers the one that scripts/setup.sh has installed."""
    path = shutil.which(str(name), path=f"{CACHE}/bin:{os.environ['PATH']}:/usr/sbin")
    if not path:
        raise BenchmarkError(f"{name} is not installed. `scripts/setup.sh bench` installs it.")
    return path


def free_port() -> int:
    """Returns an unused port, and never the same one twice."""
    for port in PORTS:
        with socket.socket() as listener, suppress(OSError):
            listener.bind(("", port))
            return port
    raise BenchmarkError("no port is free")


def cpu_seconds(pid: int) -> float:
    """Returns the user and system time of all threads, from the process's CPU clock."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise BenchmarkError(f"process {pid} has exited")
    return time.clock_gettime(clock.value)


def with_helpers(pid: int) -> list[int]:
    """Returns a process, and its children that run the same binary."""
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    children = [int(child) for path in lists for child in path.read_text().split()]
    return [pid, *(child for child in children if Path(f"/proc/{child}/exe").samefile(f"/proc/{pid}/exe"))]


def memory_kib(pid: int, field: str) -> int:
    """Returns a field of smaps_rollup, which is exact, unlike the counters in /proc/PID/status."""
    return int(extract(rf"^{field}: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text()))


def extract(pattern: str, output: str) -> str:
    """Returns the first group of a pattern that the output must contain."""
    match = re.search(pattern, output, re.MULTILINE)
    if not match:
        raise BenchmarkError(f"expected {pattern} in this output:\n{output[-2000:]}")
    return match[1]


class Sandbox:
    """A temporary directory and the processes that run in it. The end of its `with` block removes both."""

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="meshstore-bench-"))
        self.processes: dict[Path, subprocess.Popen] = {}
        # Nothing else is inherited, so the user's contexts and host identity are not visible.
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": self.directory,
            "TMPDIR": self.directory,
            "MESHSTORE_CONFIG": self.directory / "config",
            "MESHSTORE_HOST_DIR": self.directory / "host",
        }
        self.options = {"cwd": self.directory, "env": environment, "stdin": subprocess.DEVNULL}

    def __enter__(self):
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            # A dead process explains a failed request, so it is reported instead. After Ctrl-C it is expected.
            if error is None or isinstance(error, Exception):
                self.check_alive()
        finally:
            for process in self.processes.values():
                process.kill()
                process.wait()
            shutil.rmtree(self.directory)

    def render(self, template: str, **values: object) -> Path:
        """Writes a configuration file for the next process."""
        path = self.directory / f"{len(self.processes)}-{template}"
        path.write_text(Template((TEMPLATES / template).read_text()).substitute(values))
        return path

    def start(self, program: str | Path, *arguments: object) -> int:
        """Starts a server, and returns its PID."""
        command = [find_program(program), *map(str, arguments)]
        log = self.directory / f"{len(self.processes)}-{Path(program).name}.log"
        with log.open("w") as output:
            self.processes[log] = subprocess.Popen(command, stdout=output, stderr=output, **self.options)
        return self.processes[log].pid

    def run(self, program: str | Path, *arguments: object, timeout: int = 120) -> str:
        """Runs a command that must succeed, and returns its standard output."""
        command = [find_program(program), *map(str, arguments)]
        result = subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False, **self.options)
        if result.returncode:
            raise BenchmarkError(f"`{' '.join(command)}` failed:\n{result.stdout}{result.stderr}")
        return result.stdout

    def stop(self, pid: int) -> None:
        """Stops a server gracefully, so that it removes its own files before the sandbox does."""
        log = next(log for log, process in self.processes.items() if process.pid == pid)
        self.processes[log].terminate()
        self.processes[log].wait(timeout=60)
        del self.processes[log]

    def check_alive(self) -> None:
        """Fails with the end of the log if a server has exited."""
        for log, process in self.processes.items():
            if process.poll() is not None:
                command = " ".join(process.args)
                raise BenchmarkError(f"`{command}` exited with status {process.returncode}:\n{log.read_text()[-2000:]}")

    def eventually(self, probe: Callable[[], object]) -> None:
        """Repeats a readiness probe until it succeeds, for at most a minute."""
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            self.check_alive()
            with suppress(BenchmarkError, OSError):
                probe()
                return
            time.sleep(0.1)
        probe()
