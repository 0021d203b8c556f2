"""Follows the steps of docs/deploy/kubernetes.md for a standby as they are written: start, update and promote it.

    kubernetes_standby.py BINARY ETCD KUBE_APISERVER KUBE_CONTROLLER_MANAGER KUBECTL

Needs root. All of it runs in namespaces that have no route to the outside.
"""

import json
import sys

from containers import run
from control_plane import Kubelet
from kubernetes_steps import Operator, blocks
from nodes import until
from sandbox import Sandbox

PODS = [1, 2, 3]


def check(sandbox: Sandbox) -> None:
    operator = Operator(sandbox, sys.argv[2:])
    client, api, manifest = operator.client, operator.api, operator.project / "standby.yaml"
    (api.home / "bin/phalanx").symlink_to(sandbox.binary)
    operator.install()
    start, update, forward, promote = blocks("Start and promote a standby")

    def url(number: int) -> str:
        address = sandbox.addresses.get(f"phalanx-{number}.phalanx-members.standby", "127.0.0.1")
        return f"https://{address}:8080"

    def is_following(number: int) -> bool:
        status, body = client.send(url(number) + "/v1/standby")
        return status == 200 and json.loads(body)["state"] == "following"

    text = (operator.project / "config/kubernetes/phalanx.yaml").read_text()
    text = text.replace("file:///backups/phalanx", "file:///backups/standby")
    manifest.write_text(text.replace("# [standby]", '[standby]\n    from = "file:///backups/phalanx"'))
    kubelet = Kubelet(sandbox, api, operator.kubelet.passes, "standby")
    operator.enter(start)
    until("the standby follows", lambda: all(map(is_following, PODS)))
    assert not kubelet.ready()

    manifest.write_text(manifest.read_text().replace("registry.example.com/phalanx:", "registry.example.com/newer:"))
    kubelet.down.add("phalanx-1")
    until("a pod is down", lambda: "phalanx-1" not in kubelet.pods)
    before = {name: pod.uid for name, pod in kubelet.pods.items()}
    rollout = operator.begin(update)
    until("the rollout waits", lambda: operator.has_seen("waiting for phalanx-1"))
    assert {name: pod.uid for name, pod in kubelet.pods.items()} == before
    kubelet.down.clear()
    assert rollout.wait(300) == 0
    specs = [pod["spec"] for pod in kubelet.send("GET", "pods")["items"]]
    assert ["/newer:" in spec["containers"][0]["image"] for spec in specs] == [True] * 3

    client.open_account(operator.url(2), "before-the-switch")
    operator.enter(forward + promote)
    until("only the standby is ready", lambda: len(kubelet.ready()) == 3 and not operator.kubelet.ready())
    accounts = ["installed", "before-the-switch"]
    until("the accounts are kept", lambda: all(client.has_account(url(2), it) for it in accounts))
    client.open_account(url(3), "promoted")


if __name__ == "__main__":
    run(sys.argv[1], check)
