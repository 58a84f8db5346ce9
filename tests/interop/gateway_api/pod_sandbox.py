"""Runs the containers of a pod as processes, as a kubelet does, in a network and a mount namespace of the pod.

There are no images: only the programs of meshd and of the tests' echo server can run. Volumes are directories of this machine, and the
paths in arguments and environment variables change accordingly. ``/run/secrets`` really has the token of the service
account, because programs look for it there.
"""

from __future__ import annotations

import base64
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.request import ProxyHandler, build_opener

import attrs

from tests.interop.gateway_api.echo_server import EchoProcess
from tests.support.servers.kubernetes import Cluster
from tests.support.system.namespaces import PATH

ROOT = Path(__file__).parents[3]
NODE_ADDRESS = "10.99.0.1"
"""The address of the machine that has all pods."""
KUBERNETES = "10.96.0.1"
"""The address of the API server's Service."""
ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
PROBE_TIMEOUT = 3.0
ECHO = {"echo-basic": {}, "echo-advanced": {"HTTP_PORT": "8080"}}
"""The images of the tests' servers, with their own settings."""
READS_ALL = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
"""The Python interpreter may be in a directory that only root may read."""
BEGIN = """
hostname {name} &&
mount --bind {hosts} /etc/hosts && : > {directory}/resolv.conf && mount --bind {directory}/resolv.conf /etc/resolv.conf &&
mount -t tmpfs none /run && mkdir -p /run/secrets/kubernetes.io &&
ln -s {directory}/account /run/secrets/kubernetes.io/serviceaccount &&
ip -batch - <<END && {sysctls} echo ready && exec sleep infinity
link set lo up
link add eth0 type veth peer name {cable} netns {machine}
addr add {address}/32 dev eth0
link set eth0 up
route add {node} dev eth0
route add default via {node}
END
"""
"""What a pod's first process does. It knows the Services of the cluster by their names, and no DNS server."""


def name_of(image: str) -> str:
    """``meshd`` for ``example.com/meshd:0.1.0``."""
    return image.rpartition("/")[2].partition(":")[0]


Program = subprocess.Popen[bytes] | EchoProcess


@attrs.define(eq=False)
class Sandbox:
    """A running pod. ``hosts`` is the file with the names of all Services."""

    cluster: Cluster
    pod: Mapping[str, Any]
    address: str
    directory: Path
    hosts: Path
    _first: subprocess.Popen[str] | None = None
    _programs: list[Program] = attrs.field(factory=list)

    @property
    def log(self) -> Path:
        return self.directory / "log"

    def start(self) -> None:
        """Create the namespaces and start all containers."""
        (self.directory / "account").mkdir(parents=True)
        self._write_account()
        paths = dict(self._volumes())
        self._begin()
        spec = self.pod["spec"]
        for container in (*spec.get("initContainers", ()), *spec["containers"]):
            if name_of(container["image"]) not in {"meshd", *ECHO}:
                continue  # The tests need only a pod that counts as ready.
            program = self._run(container, paths)
            if container in spec.get("initContainers", ()) and container.get("restartPolicy") != "Always":
                assert program.wait() == 0, self.log.read_text(encoding="utf-8")
            else:
                self._programs.append(program)

    def _begin(self) -> None:
        """Start the process that holds the namespaces, with a cable to the machine, which forwards between pods."""
        cable = f"pod{self.address.replace('.', '')[-8:]}"
        sysctls = self.pod["spec"].get("securityContext", {}).get("sysctls", ())
        script = BEGIN.format(
            name=self.pod["metadata"]["name"][:63].rstrip("-."),
            hosts=self.hosts,
            directory=self.directory,
            sysctls="".join(f"sysctl -qw {each['name']}={each['value']} && " for each in sysctls),
            cable=cable,
            machine=os.getpid(),
            address=self.address,
            node=NODE_ADDRESS,
        )
        command = ["unshare", "--net", "--mount", "--uts", "sh", "-c", script]
        self._first = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env={**os.environ, "PATH": PATH})
        assert self._first.stdout is not None
        if self._first.stdout.readline() != "ready\n":
            raise RuntimeError("the namespaces of the pod cannot be created")
        run("sh", "-c", f"ip link set {cable} up && ip route add {self.address}/32 dev {cable}")

    @property
    def _network(self) -> str:
        assert self._first is not None
        return f"/proc/{self._first.pid}/ns/net"

    def _inside(self) -> list[str]:
        assert self._first is not None
        return ["nsenter", f"--target={self._first.pid}", "--net", "--mount", "--uts"]

    def _run(self, container: Mapping[str, Any], volumes: Mapping[str, Path]) -> Program:
        mounts = {each["mountPath"]: str(volumes[each["name"]]) for each in container.get("volumeMounts", ())}
        mounts = {path: place for path, place in mounts.items() if path not in {ACCOUNT, "/tmp"}}

        def moved(text: str) -> str:
            for path, place in mounts.items():
                text = re.sub(rf"(?<![\w/.]){re.escape(path)}(?=/|$)", place, text)
            return text

        variables = {each["name"]: moved(self._value(each)) for each in container.get("env", ())}
        if (image := name_of(container["image"])) in ECHO:
            place = {"NAMESPACE": self.pod["metadata"]["namespace"], "POD_NAME": self.pod["metadata"]["name"]}
            return EchoProcess(self._network, ECHO[image] | place | variables, self.log)
        arguments = [
            moved(re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), each))
            for each in container.get("args", ())
        ]
        user = {**self.pod["spec"].get("securityContext", {}), **container.get("securityContext", {})}.get("runAsUser")
        as_user = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", *READS_ALL] if user else []
        if user:
            run("chown", "-R", f"{user}:{user}", *mounts.values(), str(self.directory / "account"))
        kept = {
            "PATH": PATH,
            "PYTHONPATH": str(ROOT),
            "KUBERNETES_SERVICE_HOST": KUBERNETES,
            "KUBERNETES_SERVICE_PORT": "443",
        }
        with self.log.open("ab") as log:
            return subprocess.Popen(
                [*self._inside(), *as_user, sys.executable, "-m", "meshd", *arguments],
                env=kept | {"HOME": str(self.directory)} | variables,
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def _value(self, variable: Mapping[str, Any]) -> str:
        """The value of an environment variable, which may be a field of the pod."""
        if "valueFrom" not in variable:
            return str(variable.get("value", ""))
        fields = {"status.podIP": self.address, "spec.serviceAccountName": self._account}
        path = variable["valueFrom"]["fieldRef"]["fieldPath"]
        part, _, name = path.partition(".")
        return fields.get(path) or str(self.pod[part].get(name, ""))

    @property
    def _account(self) -> str:
        return str(self.pod["spec"].get("serviceAccountName") or "default")

    def _token(self, **options: object) -> str:
        """A token of the pod's service account, which is valid only for this pod."""
        metadata = self.pod["metadata"]
        bound = {"kind": "Pod", "apiVersion": "v1", "name": metadata["name"], "uid": metadata["uid"]}
        path = f"/api/v1/namespaces/{metadata['namespace']}/serviceaccounts/{self._account}/token"
        made = self.cluster.ask("POST", path, {"spec": {"boundObjectRef": bound, **options}})
        return str(made["status"]["token"])

    def _write_account(self) -> None:
        place = self.directory / "account"
        shutil.copy(self.cluster.authority, place / "ca.crt")
        (place / "namespace").write_text(self.pod["metadata"]["namespace"])
        (place / "token").write_text(self._token())

    def _volumes(self) -> Iterator[tuple[str, Path]]:
        """The directories of the volumes, with their files."""
        for volume in self.pod["spec"].get("volumes", ()):
            place = self.directory / "volumes" / volume["name"]
            place.mkdir(parents=True)
            for name, data in self._files(volume):
                (place / name).write_bytes(data)
            yield volume["name"], place

    def _files(self, volume: Mapping[str, Any]) -> Iterator[tuple[str, bytes]]:
        namespace = self.pod["metadata"]["namespace"]
        for field, plural, name in (("secret", "secrets", "secretName"), ("configMap", "configmaps", "name")):
            if source := volume.get(field):
                found = self.cluster.ask("GET", f"/api/v1/namespaces/{namespace}/{plural}/{source[name]}")
                data = {key: base64.b64decode(each) for key, each in found.get("data", {}).items() if field == "secret"}
                data |= {key: each.encode() for key, each in found.get("data", {}).items() if field == "configMap"}
                items = source.get("items") or [{"key": key, "path": key} for key in data]
                yield from ((each["path"], data[each["key"]]) for each in items)
        for source in volume.get("projected", {}).get("sources", ()):
            if token := source.get("serviceAccountToken"):
                audiences = [token["audience"]] if "audience" in token else []
                yield token["path"], self._token(audiences=audiences).encode()

    def is_ready(self) -> bool:
        """Whether all containers run, and their readiness probes succeed."""
        if any(each.poll() is not None for each in self._programs):
            return False
        spec = self.pod["spec"]
        containers = [
            *spec["containers"],
            *(each for each in spec.get("initContainers", ()) if "restartPolicy" in each),
        ]
        probes = (each.get("readinessProbe", {}).get("httpGet") for each in containers)
        return all(self._answers(each) for each in probes if each)

    def _answers(self, probe: Mapping[str, Any]) -> bool:
        try:
            url = f"http://{self.address}:{probe['port']}{probe['path']}"
            with build_opener(ProxyHandler({})).open(url, timeout=PROBE_TIMEOUT):
                return True
        except (URLError, OSError):
            return False

    def runs(self) -> bool:
        """Whether all containers run."""
        return all(each.poll() is None for each in self._programs)

    def execute(self, command: list[str]) -> tuple[int, bytes]:
        """Run ``client`` of the tests' server in the pod. Returns its exit code and output."""
        program = [*self._inside(), sys.executable, "-m", "tests.interop.gateway_api.mesh_client", *command[1:]]
        done = subprocess.run(program, capture_output=True, check=False, cwd=ROOT, env={"PATH": PATH})
        return done.returncode, done.stdout + done.stderr

    def terminate(self) -> None:
        """Ask the containers to stop."""
        for program in self._programs:
            program.terminate()

    def has_ended(self) -> bool:
        """Whether no container runs any more."""
        return all(each.poll() is not None for each in self._programs)

    def remove(self) -> None:
        """End all processes. The namespaces end with them."""
        for program in (*self._programs, *([self._first] if self._first is not None else ())):
            if program.poll() is None:
                program.kill()
                program.wait()


def run(*command: str) -> str:
    """Run a short program; its error is raised."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, env={**os.environ, "PATH": PATH})
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr}")
    return done.stdout
