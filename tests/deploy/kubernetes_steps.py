"""Follows the steps of docs/deploy/kubernetes.md as they are written: install, roll out, restore and recover.

    kubernetes_steps.py BINARY ETCD KUBE_APISERVER KUBE_CONTROLLER_MANAGER KUBECTL

Needs root. All of it runs in namespaces that have no route to the outside.
"""

import json
import re
import shutil
import subprocess
import sys

from containers import directory, make_secrets, run
from control_plane import ControlPlane, Kubelet
from nodes import ROOT, Client, until
from sandbox import Sandbox


def blocks(heading: str) -> list[str]:
    """The shell blocks between this heading and the next."""
    section = (ROOT / "docs/deploy/kubernetes.md").read_text().split(f"## {heading}\n")[1].split("\n##")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


class Operator:
    def __init__(self, sandbox: Sandbox, tools: list[str]) -> None:
        self.sandbox, self.project = sandbox, sandbox.work / "project"
        shutil.copytree(ROOT / "config", self.project / "config")
        make_secrets(self.project / "secrets")
        self.client = Client(self.project / "secrets", check_hostname=False)
        self.api = ControlPlane(sandbox.work, *tools)
        self.kubelet = Kubelet(sandbox, self.api, lambda url: self.client.send(url, role=None)[0] == 200)

    def edit(self, old: str, new: str) -> None:
        manifest = self.project / "config/kubernetes/phalanx.yaml"
        assert old in manifest.read_text(), old
        manifest.write_text(manifest.read_text().replace(old, new))

    def begin(self, commands: str) -> subprocess.Popen[bytes]:
        (functions,) = blocks("Shell functions")
        shell = ["sh", "-ec", functions + commands]
        with (self.sandbox.work / "shell.log").open("ab") as log:
            return subprocess.Popen(shell, cwd=self.project, env=self.api.environment, stdout=log, stderr=log)

    def enter(self, commands: str, code: int = 0) -> None:
        assert self.begin(commands).wait(300) == code, commands

    def has_seen(self, words: str) -> bool:
        return words in (self.sandbox.work / "shell.log").read_text()

    def url(self, number: int) -> str:
        return f"https://{self.sandbox.addresses[f'phalanx-{number}.phalanx-members']}:8080"

    def expect(self, members: list[int], accounts: list[str]) -> None:
        until("all are ready", lambda: len(self.kubelet.ready()) == 3)
        for url in map(self.url, [1, 2, 3]):
            assert [each["id"] for each in json.loads(self.client.send(url + "/v1/cluster")[1])["members"]] == members
            until("the accounts are kept", lambda url=url: all(self.client.has_account(url, it) for it in accounts))

    def install(self) -> None:
        backups = directory(self.sandbox.work / "backups", "10001:10001", 0o755)
        self.edit("# [backup]", '[backup]\n    url = "file:///backups/phalanx"')
        self.edit("volumeMounts: &mounts\n", "volumeMounts: &mounts\n            - { name: b, mountPath: /backups }\n")
        self.edit("      volumes:\n", f"      volumes:\n        - {{ name: b, hostPath: {{ path: {backups} }} }}\n")
        self.edit("minReadySeconds: 10", "minReadySeconds: 1")
        self.enter(*blocks("Start the cluster"))
        self.client.open_account(self.url(1), "installed")

    def roll_out(self) -> None:
        before = self.kubelet.ready()
        self.kubelet.fewest_ready = 3
        self.kubelet.down.add("phalanx-1")
        self.enter("kubectl wait --for=jsonpath='{.status.currentHealthy}'=2 pdb/phalanx --timeout 2m")
        self.edit("registry.example.com/phalanx:", "registry.example.com/newer:")
        rollout = self.begin(*blocks("Roll out a change"))
        until("the rollout waits", lambda: self.has_seen("keeps running") or self.kubelet.fewest_ready < 2)
        self.client.open_account(self.url(2), "one-down")
        assert self.kubelet.ready() == {name: before[name] for name in ["phalanx-2", "phalanx-3"]}
        self.kubelet.down.clear()
        assert rollout.wait(300) == 0
        assert self.kubelet.fewest_ready == 2
        specs = [pod["spec"] for pod in self.api.send("GET", "pods")["items"]]
        assert ["/newer:" in spec["containers"][0]["image"] for spec in specs] == [True] * 3
        self.expect([1, 2, 3], ["installed", "one-down"])

    def restore(self) -> None:
        self.enter("online backup point complete")
        self.enter("kubectl exec phalanx-1 -- sh /etc/phalanx/settings/run backup verify")
        for block in blocks("Restore a backup"):
            self.enter(block)
        assert self.has_seen("up to these positions")
        self.expect([1, 2, 3], ["installed", "one-down"])
        self.client.open_account(self.url(3), "restored")

    def recover(self) -> None:
        self.enter("online backup point grown")
        self.kubelet.down |= {"phalanx-2", "phalanx-3"}
        until("the quorum is lost", lambda: not self.kubelet.ready())
        plan, accept = blocks("Recover a lost quorum")
        self.enter(plan, code=1)
        assert self.has_seen("repeat with --yes")
        self.kubelet.down.clear()
        self.enter(accept)
        self.expect([1, 102, 103], ["installed", "one-down", "restored"])
        self.client.open_account(self.url(2), "recovered")


def check(sandbox: Sandbox) -> None:
    operator = Operator(sandbox, sys.argv[2:])
    operator.install()
    operator.roll_out()
    operator.restore()
    operator.recover()


if __name__ == "__main__":
    run(sys.argv[1], check)
