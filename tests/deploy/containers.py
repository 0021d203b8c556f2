"""Runs three real nodes with the users, variables, commands, mounts and probes that the container files give them.

    containers.py BINARY compose DOCKER_COMPOSE
    containers.py BINARY kubernetes

Needs root, and no container engine. The image is not built: the Dockerfile's last stage supplies the defaults.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import kubernetes_validate
import yaml
from nodes import ROOT, Client, until
from sandbox import Container, Sandbox


def image(instruction: str) -> list[str]:
    """The arguments of each such instruction in the Dockerfile's last stage."""
    stage = (ROOT / "config/docker/Dockerfile").read_text().split("\nFROM ")[-1]
    return re.findall(rf"^{instruction} (.*)$", stage, re.MULTILINE)


# The checks store sample accounts.
IMAGE_ENVIRONMENT = dict(pair.split("=", 1) for pair in image("ENV")) | {"PHALANX__MODULES__SAMPLES": "true"}


def directory(path: Path, owner: str, mode: int) -> Path:
    path.mkdir(exist_ok=True)
    os.chown(path, *map(int, owner.split(":")))
    path.chmod(mode)
    return path


def make_secrets(secrets: Path, *ids: str) -> None:
    subprocess.run([ROOT / "config/make-secrets", secrets, *ids], check=True)


class Deployment:
    """Checks shared by Compose and Kubernetes. Subclasses supply `containers`, `port` and `is_ready`."""

    containers: list[Container]
    port: int

    def __init__(self, sandbox: Sandbox, secrets: Path) -> None:
        make_secrets(secrets)
        self.sandbox, self.secrets = sandbox, secrets
        self.client = Client(secrets, check_hostname=False)

    def is_ready(self, container: Container) -> bool:
        raise NotImplementedError

    def url(self, container: Container) -> str:
        return f"https://{self.sandbox.addresses[container.host]}:{self.port}"

    def wait_ready(self) -> None:
        until("all are ready", lambda: all(map(self.is_ready, self.containers)))

    def operate(self, *arguments: str) -> str:
        token = f"PHALANX_TOKEN={self.client.token('admin')}"
        command = ["env", token, "phalanx", "cluster", *arguments, "--url", "https://localhost:8080"]
        ran = self.sandbox.execute(self.containers[0], command)
        assert ran.returncode == 0, ran
        return ran.stdout

    def member_ids(self) -> list[int]:
        return [member["id"] for member in json.loads(self.client.send(self.first + "/v1/cluster")[1])["members"]]

    @property
    def first(self) -> str:
        return self.url(self.containers[0])

    def check(self) -> None:
        first, *others = self.containers
        self.sandbox.start(first)
        until("the first answers", lambda: self.client.send(self.first + "/livez", role=None)[0] == 200)
        assert not self.is_ready(first), "ready without a quorum"
        for container in others:
            self.sandbox.start(container)
        self.wait_ready()
        assert self.member_ids() == [1, 2, 3]
        until("all are connected", lambda: self.operate("status").count(" connected ") == 2)
        for container in self.containers:
            assert self.client.send(self.url(container) + "/v1/cluster", role=None)[0] == 401
            assert self.client.send(self.url(container) + "/v1/cluster", role="metrics")[0] == 403
            status, metrics = self.client.send(self.url(container) + "/metrics", role="metrics")
            assert status == 200 and "phalanx_tls_certificate_expiry" in metrics, "no TLS between members"
        self.client.open_account(self.first, "ada")

        # A rolling restart, with new addresses.
        for container in self.containers:
            self.sandbox.stop(container)
            self.sandbox.start(container)
            self.wait_ready()
            until("the account is kept", partial(self.client.has_account, self.url(container), "ada"))
        for warning in ["set auth.policy_file", "set [http.tls]", "set [transport.tls]", "is ignored"]:
            assert warning not in self.sandbox.logs()


class Compose(Deployment):
    def __init__(self, sandbox: Sandbox, compose: str) -> None:
        project = sandbox.work / "config/docker"
        shutil.copytree(ROOT / "config/docker", project, ignore=shutil.ignore_patterns("secrets"))
        super().__init__(sandbox, project / "secrets")
        model = subprocess.check_output([compose, "--file", project / "compose.yaml", "config", "--format", "json"])
        self.services = json.loads(model)["services"]
        self.containers = [self.container(name, service) for name, service in self.services.items()]

    def container(self, name: str, service: dict) -> Container:
        assert Path(service["build"]["context"], service["build"]["dockerfile"]).is_file()
        (published,) = service["ports"]
        assert published["host_ip"] == "127.0.0.1"
        self.port = published["target"]
        (user,), work = image("USER"), self.sandbox.work
        mounts = {path: (directory(work / f"{name}-tmp", "0:0", 0o1777), False) for path in service["tmpfs"]}
        for volume in service["volumes"]:
            source = Path(volume["source"])
            if volume["type"] == "volume":
                # A new volume takes the owner of the image's directory.
                assert volume["target"] in image("VOLUME")
                source = directory(work / source, user, 0o750)
            mounts[volume["target"]] = source, volume.get("read_only", False)
        command = json.loads(image("ENTRYPOINT")[0]) + json.loads(image("CMD")[0])
        return Container(name, user, command, IMAGE_ENVIRONMENT | service["environment"], mounts)

    def is_ready(self, container: Container) -> bool:
        kind, *command = self.services[container.host]["healthcheck"]["test"]
        assert kind == "CMD"
        return self.sandbox.execute(container, command).returncode == 0


class Kubernetes(Deployment):
    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__(sandbox, sandbox.work / "secrets")
        documents = list(yaml.safe_load_all((ROOT / "config/kubernetes/phalanx.yaml").read_text()))
        for document in documents:
            kubernetes_validate.validate(document, "1.31", strict=True)
        self.objects = {(each["kind"], each["metadata"]["name"]): each for each in documents}
        self.set = self.objects["StatefulSet", "phalanx"]["spec"]
        self.pod = self.set["template"]["spec"]
        (self.spec,) = self.pod["containers"]
        self.ports = {port["name"]: port["containerPort"] for port in self.spec["ports"]}
        members, clients = (self.objects["Service", name]["spec"] for name in [self.set["serviceName"], "phalanx"])
        self.port = self.ports[clients["ports"][0]["targetPort"]]

        # The sandbox starts unready pods together and resolves their names. Kubernetes needs these settings for that.
        assert self.set["podManagementPolicy"] == "Parallel"
        assert members["clusterIP"] == "None" and members["publishNotReadyAddresses"]
        budget = self.objects["PodDisruptionBudget", "phalanx"]["spec"]
        for selector in [members["selector"], clients["selector"], budget["selector"]["matchLabels"]]:
            assert selector == self.set["template"]["metadata"]["labels"]

        self.group = self.pod["securityContext"]["fsGroup"]
        self.apply()
        start = self.set["ordinals"]["start"]
        self.containers = [self.container(f"phalanx-{start + n}") for n in range(self.set["replicas"])]

    def apply(self) -> None:
        """Writes the volumes of the ConfigMap and the Secret."""
        for volume in self.pod["volumes"]:
            if "configMap" in volume:
                files, mode = self.objects["ConfigMap", volume["configMap"]["name"]]["data"], 0o644
            elif "secret" in volume:
                files = {file.name: file.read_text() for file in (self.secrets / "nodes").iterdir()}
                mode = volume["secret"]["defaultMode"]
            else:
                continue
            folder = directory(self.sandbox.work / f"volume-{volume['name']}", f"0:{self.group}", 0o2755)
            for name, text in files.items():
                (folder / name).write_text(text)
                (folder / name).chmod(mode)

    def container(self, pod: str) -> Container:
        own = [claim["metadata"]["name"] for claim in self.set["volumeClaimTemplates"]]
        own += [volume["name"] for volume in self.pod["volumes"] if "emptyDir" in volume]
        mounts = {}
        for mount in self.spec["volumeMounts"]:
            source = self.sandbox.work / f"volume-{mount['name']}"
            if mount["name"] in own:
                source = directory(self.sandbox.work / f"{mount['name']}-{pod}", f"0:{self.group}", 0o2775)
                (source / "lost+found").mkdir()
            mounts[mount["mountPath"]] = source, mount.get("readOnly", False)
        fields = {"metadata.name": pod, "metadata.labels['topology.kubernetes.io/zone']": f"zone-of-{pod}"}
        environment = {
            each["name"]: each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            for each in self.spec["env"]
        }
        user = "{runAsUser}:{runAsGroup}".format(**self.pod["securityContext"])
        host = f"{pod}.{self.set['serviceName']}"
        return Container(host, user, self.spec["command"], IMAGE_ENVIRONMENT | environment, mounts)

    def passes(self, container: Container, probe: str) -> bool:
        get = self.spec[probe]["httpGet"]
        address = f"{self.sandbox.addresses[container.host]}:{self.ports[get['port']]}"
        return self.client.send(f"{get['scheme'].lower()}://{address}{get['path']}", role=None)[0] == 200

    def is_ready(self, container: Container) -> bool:
        return self.passes(container, "readinessProbe")

    def check(self) -> None:
        super().check()
        members = json.loads(self.client.send(self.first + "/v1/cluster")[1])["members"]
        assert members[0]["zone"] == "zone-of-phalanx-1"
        # The steps of docs/deploy/kubernetes.md for a pod that lost its volume.
        lost = self.containers[1]
        self.sandbox.stop(lost)
        for volume in self.sandbox.work.glob("*-phalanx-2"):
            shutil.rmtree(volume)
        self.operate("leave", "--id", "2")
        make_secrets(self.secrets, "102")
        data = self.objects["ConfigMap", "phalanx"]["data"]
        data["node.toml"] = data["node.toml"].replace("bootstrap = true", "bootstrap = false")
        data["node.toml"] = data["node.toml"].replace("id = 2,", "id = 102,")
        data["phalanx-2.id"] = "102"
        self.apply()
        self.containers[1] = new = self.container("phalanx-2")
        self.sandbox.start(new)
        for probe in ["startupProbe", "livenessProbe"]:
            until("a node that waits for its join is left running", partial(self.passes, new, probe))
        assert not self.is_ready(new)
        self.operate("join", "--id", "102", "--address", f"{new.host}:{self.ports['cluster']}")
        self.wait_ready()
        assert self.member_ids() == [1, 3, 102]
        self.sandbox.stop(self.containers[2])
        self.client.open_account(self.url(new), "grace")
        until("the account is kept", lambda: self.client.has_account(self.url(new), "ada"))


def run(binary: str, check: Callable[[Sandbox], None]) -> None:
    """Starts this program again in namespaces of its own, and there calls `check`."""
    if os.getpid() != 1:
        with tempfile.TemporaryDirectory() as work:
            namespaces = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
            environment = os.environ | {"WORK": work, "PATH": os.environ["PATH"] + ":/usr/sbin"}
            sys.exit(subprocess.call([*namespaces, sys.executable, "-B", *sys.argv], env=environment))
    os.umask(0o022)
    sandbox = Sandbox(Path(os.environ["WORK"]), os.path.abspath(binary))
    try:
        check(sandbox)
    except Exception:
        print(sandbox.logs())
        raise


def main(binary: str, kind: str, *tools: str) -> None:
    run(binary, lambda sandbox: {"compose": Compose, "kubernetes": Kubernetes}[kind](sandbox, *tools).check())


if __name__ == "__main__":
    main(*sys.argv[1:])
