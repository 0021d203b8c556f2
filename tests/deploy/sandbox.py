"""Runs a command as a container would: with its own address, user, mounts and read-only root, on the host's /usr.

The caller must be in network, mount and process namespaces of its own, whose end removes all of this.
"""

import os
import re
import shlex
import subprocess
import threading
from dataclasses import dataclass
from pathlib import Path


@dataclass
class Container:
    host: str
    user: str
    command: list[str]
    environment: dict[str, str]
    # Maps each target path to (source, read-only).
    mounts: dict[str, tuple[Path, bool]]
    # Ends `host`, and those names that the container resolves without it.
    domain: str = ""


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


class Sandbox:
    def __init__(self, work: Path, binary: str) -> None:
        assert os.getpid() == 1, "not in namespaces of its own"
        self.work, self.binary = work, binary
        # A binary that uses a prebuilt RocksDB needs its directory too.
        shared = re.findall(r"=> (/.*)/librocksdb\.", subprocess.check_output(["ldd", binary], text=True))
        self.libraries = {directory: (Path(directory), True) for directory in shared}
        self.addresses: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.starts = 0
        self.starting = threading.Lock()
        (work / "root").mkdir()
        shell("mount -t tmpfs tmpfs /run; ip link set lo up; ip link add hub type bridge")
        shell("ip address add 198.18.0.1/24 dev hub; ip link set hub up")

    def start(self, container: Container) -> None:
        """Each start gets a new address, and the name resolves only from then on."""
        with self.starting:
            self.connect(container)
        self.spawn(container)

    def connect(self, container: Container) -> None:
        self.starts += 1
        host, address = container.host, f"198.18.0.{10 + self.starts}"
        shell(f"""
            ip netns add {host}
            ip link add veth{self.starts} type veth peer name eth0 netns {host}
            ip link set veth{self.starts} master hub up
            ip -n {host} address add {address}/24 dev eth0
            ip -n {host} link set eth0 up
            ip -n {host} link set lo up
        """)
        self.addresses[host] = address
        domain = container.domain
        known = [(ip, name.removesuffix(domain)) for name, ip in self.addresses.items() if name.endswith(domain)]
        names = "".join(f"{ip} {name}\n" for ip, name in known)
        (self.work / f"hosts{domain}").write_text("127.0.0.1 localhost\n" + names)

    def spawn(self, container: Container) -> None:
        """Runs the container at its host's current address, like a pod's next container."""
        with (self.work / f"{container.host}.log").open("ab") as log:
            self.processes[container.host] = subprocess.Popen(self.enter(container, container.command), stderr=log)

    def stop(self, container: Container, must_succeed: bool = True) -> None:
        process = self.processes.pop(container.host)
        process.terminate()
        assert process.wait(60) == 0 or not must_succeed
        shell(f"ip netns delete {container.host}")

    def execute(self, container: Container, command: list[str]) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.enter(container, command), capture_output=True, text=True, timeout=180, check=False)

    def logs(self) -> str:
        return "\n".join(f"== {log.name}\n{log.read_text()}" for log in sorted(self.work.glob("*.log")))

    def enter(self, container: Container, command: list[str]) -> list[str]:
        """The command line that runs `command` in the container."""
        binds = "".join(
            f"mkdir -p .{shlex.quote(target)}\n"
            f"mount --bind -o {'ro' if read_only else 'rw'} {shlex.quote(str(source))} .{shlex.quote(target)}\n"
            for target, (source, read_only) in (container.mounts | self.libraries).items()
        )
        script = f"""
            mount -t tmpfs -o mode=755 tmpfs "$1/root"; cd "$1/root"
            mkdir usr etc dev proc
            mount --bind -o ro /usr usr; mount --rbind /dev dev; mount -t proc proc proc
            ln -s usr/bin usr/lib usr/lib64 .
            mount -t tmpfs -o mode=755 tmpfs usr/local; mkdir usr/local/bin
            touch usr/local/bin/phalanx etc/hosts
            mount --bind -o ro "$2" usr/local/bin/phalanx; mount --bind -o ro "$1/hosts{container.domain}" etc/hosts
            echo "hosts: files" >etc/nsswitch.conf
            {binds}
            mount -o remount,ro,bind .
            shift 2; exec chroot . "$@"
        """
        user, group = container.user.split(":")
        variables = {"PATH": "/usr/local/bin:/usr/bin", **container.environment}
        return [
            *["nsenter", f"--net=/run/netns/{container.host}", "unshare", "--mount"],
            *["sh", "-ec", script, "sh", str(self.work), self.binary],
            *["setpriv", "--reuid", user, "--regid", group, "--clear-groups", "--no-new-privs", "--bounding-set=-all"],
            *["env", "-i", *(f"{name}={value}" for name, value in variables.items()), *command],
        ]
