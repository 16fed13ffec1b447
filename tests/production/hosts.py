"""Debian hosts with a real systemd, as systemd-nspawn containers on one bridge.

The caller must have its own network, mount and PID namespaces, so that nothing outlives it.
"""

import os
import subprocess
import time
from pathlib import Path

CACHE = Path(os.environ.get("MESHSTORE_CACHE", Path.home() / ".cache/meshstore"))
IMAGE = CACHE / "hosts/bookworm"
PACKAGES = "systemd,systemd-sysv,dbus,ca-certificates,nftables,python3,curl,openssh-server,redis-server"
TIMEOUT_SECONDS = 180


def shell(script):
    """Runs commands outside the hosts."""
    subprocess.run(["sh", "-ec", script], check=True)


def eventually(attempt):
    """Retries `attempt` until it raises no AssertionError, and returns its result."""
    deadline = time.monotonic() + TIMEOUT_SECONDS / 2
    while True:
        try:
            return attempt()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def create_image():
    """Downloads the root file system that all hosts share, once."""
    if not IMAGE.exists():
        IMAGE.parent.mkdir(parents=True, exist_ok=True)
        shell(f"""rm -rf {IMAGE}.new
            debootstrap --variant=minbase --include={PACKAGES} bookworm {IMAGE}.new
            mv {IMAGE}.new {IMAGE}""")


def create_network(directory):
    """Creates the bridge, and the SSH key with which root reaches all hosts."""
    shell(f"""mount -t tmpfs tmpfs /run
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        ip link set lo up
        ip link add lan up type bridge
        ip address add 10.0.0.254/24 dev lan
        mkdir -m 700 {directory}/ssh && cd {directory}/ssh
        ssh-keygen -q -t ed25519 -N '' -f id_ed25519
        cp id_ed25519.pub authorized_keys
        echo 'StrictHostKeyChecking accept-new' > config""")


class Host:
    """A host whose disk and address survive a power loss."""

    def __init__(self, name, address, directory):
        self.name = name
        self.directory = directory / name
        self.root = self.directory / "root"
        self.nspawn = None
        shell(f"""mkdir {self.directory} && cd {self.directory} && mkdir root upper work && touch console.log
            mount -t overlay overlay -o lowerdir={IMAGE},upperdir=upper,workdir=work root
            cp -a ../ssh/. root/root/.ssh
            echo {name} > root/etc/hostname
            echo '127.0.0.1 localhost {name}' > root/etc/hosts
            echo 'nameserver 10.0.0.254' > root/etc/resolv.conf
            : > root/etc/machine-id
            ip netns add {name}
            ip link add {name} master lan up type veth peer eth0 netns {name}
            ip -n {name} address add {address}/24 dev eth0
            ip -n {name} link set lo up
            ip -n {name} link set eth0 up
            ip -n {name} route add default via 10.0.0.254""")

    def power_on(self):
        """Boots the host, and waits until its units have started."""
        # Each systemd needs a cgroup of its own.
        cgroup = f"/sys/fs/cgroup/{self.directory.parent.name}-{self.name}"
        boot = f"""mkdir -p {cgroup}
            echo $$ > {cgroup}/cgroup.procs
            ip link set {self.name} up
            exec systemd-nspawn --boot --directory {self.root} --machine {self.name} --register=no --keep-unit --capability=CAP_NET_ADMIN \
                --console=pipe --resolv-conf=off --link-journal=no --network-namespace-path=/run/netns/{self.name} \
                > {self.directory}/console.log 2>&1"""
        self.nspawn = subprocess.Popen(["sh", "-ec", boot], stdin=subprocess.DEVNULL)
        eventually(lambda: self.run("systemctl is-active multi-user.target"))

    def power_off(self, command):
        """Runs a command that cuts the power. The link goes down first, so that no peer gets a FIN or a reset."""
        shell(f"ip link set {self.name} down")
        self.spawn(command).wait(TIMEOUT_SECONDS)
        self.nspawn.wait(TIMEOUT_SECONDS)

    def spawn(self, script, **options):
        """Starts commands in a shell of root."""
        init = subprocess.getoutput(f"pgrep --parent {self.nspawn.pid} --exact systemd")
        assert init, f"{self.name} is off: {(self.directory / 'console.log').read_text()}"
        enter = ["nsenter", "--all", "--target", init, "--root", "--wd"]
        environment = {"HOME": "/root", "PATH": "/usr/sbin:/usr/bin", "LANG": "C.UTF-8"}
        return subprocess.Popen([*enter, "bash", "-ec", f"cd; {script}"], env=environment, text=True, **options)

    def run(self, script):
        """Runs commands, and returns their standard output and error. All must succeed."""
        process = self.spawn(script, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
        assert process.returncode == 0, f"{self.name}: exit code {process.returncode} of\n{script}\n{output}"
        return output
