"""A real Kubernetes API server with its controllers, on the sandbox's loopback, and a stand-in for the kubelet."""

import base64
import json
import os
import secrets
import shlex
import shutil
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from containers import IMAGE_ENVIRONMENT, directory
from nodes import until
from sandbox import Container, Sandbox

SERVER = "https://127.0.0.1:6443"


class ControlPlane:
    def __init__(self, work: Path, etcd: str, api_server: str, controllers: str, kubectl: str) -> None:
        self.home = home = work / "control-plane"
        (home / "bin").mkdir(parents=True)
        self.token = secrets.token_hex()
        (home / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        certificate = "req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:127.0.0.1"
        files = ["-keyout", "key", "-out", "crt"]
        subprocess.run(["openssl", *certificate.split(), *files], cwd=home, check=True, capture_output=True)
        config = {
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": "crt"}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (home / "config").write_text(json.dumps(config))
        # `kubectl exec` needs a real kubelet, so redirect it to the script that `Kubelet` writes for each container.
        forward = shlex.join([sys.executable, "-B", str(Path(__file__).resolve().with_name("port_forward.py"))])
        (home / "bin/kubectl").write_text(f"""#!/bin/sh
            [ "$1" != port-forward ] || exec {forward} "$HOME/../hosts" "$2" "$3"
            [ "$3" != port-forward ] || exec {forward} "$HOME/../hosts.$2" "$4" "$5"
            [ "$1" = exec ] || exec {shlex.quote(kubectl)} "$@"
            pod=$2 container=phalanx; shift 2
            if [ "$1" = --container ]; then container=$2; shift 2; fi
            [ "$1" = -- ] && shift && exec sh "$HOME/bin/$pod.$container" "$@"
        """)
        (home / "bin/kubectl").chmod(0o755)
        path = f"{home}/bin:{os.environ['PATH']}"
        self.environment = {"PATH": path, "HOME": str(home), "KUBECONFIG": str(home / "config")}
        https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=home / "crt"))
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), https)

        self.spawn(etcd, "--unsafe-no-fsync --log-level=error")
        self.spawn(
            api_server,
            """--etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=198.18.0.1
            --tls-cert-file=crt --tls-private-key-file=key --token-auth-file=tokens --authorization-mode=RBAC
            --service-account-key-file=key --service-account-signing-key-file=key --service-account-issuer=test
            --service-cluster-ip-range=198.19.0.0/24 --disable-admission-plugins=ServiceAccount""",
        )
        until("the API server", self.is_ready)
        wanted = "--controllers=statefulset,disruption,pvc-protection"
        self.spawn(controllers, f"--kubeconfig=config --secure-port=0 --leader-elect=false {wanted}")

    def spawn(self, program: str, options: str) -> None:
        with (self.home / "log").open("ab") as log:
            subprocess.Popen([program, *options.split()], cwd=self.home, env=self.environment, stderr=log)

    def is_ready(self) -> bool:
        try:
            return bool(self.send("GET", "services/kubernetes"))
        except OSError:
            return False

    def send(self, method: str, path: str, body: object = None, namespace: str = "default") -> dict:
        """The answer; empty if the object is gone or has been replaced."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{SERVER}/api/v1/namespaces/{namespace}/{path}", data, headers, method=method)
        try:
            with self.opener.open(request, timeout=60) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:
            if error.code not in (404, 409):
                raise
            return {}


@dataclass
class Running:
    uid: str
    # Named containers in start order. The first is running.
    containers: list[tuple[str, Container]]
    is_ready: bool = False


class Kubelet:
    """Runs each pod of a namespace in the sandbox, and reports whether it is ready."""

    def __init__(self, sandbox: Sandbox, api: ControlPlane, passes: Callable[[str], bool], namespace: str = "") -> None:
        self.sandbox, self.api, self.passes = sandbox, api, passes
        self.namespace, self.domain = namespace or "default", namespace and f".{namespace}"
        self.pods: dict[str, Running] = {}
        # The pods whose machine is off.
        self.down: set[str] = set()
        self.fewest_ready = 0
        threading.Thread(target=self.run, daemon=True).start()

    def send(self, method: str, path: str, body: object = None) -> dict:
        return self.api.send(method, path, body, self.namespace)

    def run(self) -> None:
        while True:
            for pod in self.send("GET", "pods")["items"]:
                self.sync(pod)
                self.fewest_ready = min(self.fewest_ready, len(self.ready()))
            time.sleep(0.3)

    def ready(self) -> dict[str, str]:
        """The uid of each ready pod."""
        return {name: pod.uid for name, pod in list(self.pods.items()) if pod.is_ready}

    def sync(self, pod: dict) -> None:
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        is_deleted = "deletionTimestamp" in pod["metadata"]
        if name in self.pods and (is_deleted or name in self.down or self.pods[name].uid != uid):
            self.report(name, False)
            self.sandbox.stop(self.pods.pop(name).containers[0][1], must_succeed=False)
            self.allow_exec(name)
        if is_deleted:
            self.send("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
        elif "nodeName" not in pod["spec"]:
            self.send("POST", f"pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": "machine"}})
        elif name not in self.down:
            self.keep_running(name, uid, pod["spec"])

    def keep_running(self, name: str, uid: str, spec: dict) -> None:
        volumes = {volume["name"]: self.volume(uid, volume, spec["securityContext"]) for volume in spec["volumes"]}
        if name not in self.pods:
            specs = spec.get("initContainers", []) + spec["containers"]
            containers = [(each["name"], container(spec, each, volumes, self.domain)) for each in specs]
            self.pods[name] = Running(uid, containers)
            self.sandbox.start(self.pods[name].containers[0][1])
            self.allow_exec(name)
            address = self.sandbox.addresses[self.pods[name].containers[0][1].host]
            self.send("PATCH", f"pods/{name}/status", {"status": {"podIP": address, "podIPs": [{"ip": address}]}})
        running = self.pods[name]
        host = running.containers[0][1].host
        code = self.sandbox.processes[host].poll()
        if code is not None:
            if code == 0 and len(running.containers) > 1:
                del running.containers[0]
            self.sandbox.spawn(running.containers[0][1])
            self.allow_exec(name)
        (main,) = spec["containers"]
        probe = main["readinessProbe"]["httpGet"]
        (port,) = (port["containerPort"] for port in main["ports"] if port["name"] == probe["port"])
        is_ready = self.passes(f"{probe['scheme'].lower()}://{self.sandbox.addresses[host]}:{port}{probe['path']}")
        if is_ready != running.is_ready:
            self.report(name, is_ready)

    def report(self, name: str, is_ready: bool) -> None:
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        self.send("PATCH", f"pods/{name}/status", {"status": {"phase": "Running", "conditions": [condition]}})
        self.pods[name].is_ready = is_ready

    def allow_exec(self, name: str) -> None:
        if self.domain:
            return
        for script in self.api.home.glob(f"bin/{name}.*"):
            script.unlink()
        if name in self.pods:
            kind, running = self.pods[name].containers[0]
            draft = self.api.home / "draft"
            draft.write_text(f'exec {shlex.join(self.sandbox.enter(running, []))} "$@"')
            shutil.move(draft, self.api.home / f"bin/{name}.{kind}")

    def volume(self, pod_uid: str, volume: dict, security: dict) -> Path:
        """Returns the volume's directory, refreshing its files if it is a ConfigMap or a Secret."""
        work, owner = self.sandbox.work, f"0:{security['fsGroup']}"
        if "hostPath" in volume:
            return Path(volume["hostPath"]["path"])
        if claim := volume.get("persistentVolumeClaim"):
            claim_uid = self.send("GET", f"persistentvolumeclaims/{claim['claimName']}")["metadata"]["uid"]
            return directory(work / claim_uid, owner, 0o2775)
        folder = directory(work / f"{pod_uid}-{volume['name']}", owner, 0o2775)
        if source := volume.get("configMap"):
            data = self.send("GET", f"configmaps/{source['name']}")["data"]
            project(folder, {name: text.encode() for name, text in data.items()}, source["defaultMode"])
        elif source := volume.get("secret"):
            data = self.send("GET", f"secrets/{source['secretName']}")["data"]
            project(folder, {name: base64.b64decode(text) for name, text in data.items()}, source["defaultMode"])
        return folder


def project(folder: Path, files: dict[str, bytes], mode: int) -> None:
    for name, content in files.items():
        if not (folder / name).exists() or (folder / name).read_bytes() != content:
            draft = folder / ".draft"
            draft.write_bytes(content)
            draft.chmod(mode)
            draft.rename(folder / name)
    for file in folder.iterdir():
        if file.name not in files:
            file.unlink()


def container(pod: dict, spec: dict, volumes: dict[str, Path], domain: str) -> Container:
    fields = {"metadata.name": pod["hostname"], "metadata.labels['topology.kubernetes.io/zone']": ""}
    environment = {
        each["name"]: each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]] for each in spec["env"]
    }
    mounts = {each["mountPath"]: (volumes[each["name"]], each.get("readOnly", False)) for each in spec["volumeMounts"]}
    user = "{runAsUser}:{runAsGroup}".format(**pod["securityContext"])
    host = "{hostname}.{subdomain}".format(**pod) + domain
    return Container(host, user, spec["command"], IMAGE_ENVIRONMENT | environment, mounts, domain)
