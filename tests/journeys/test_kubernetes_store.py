"""A control plane whose store is a real Kubernetes API server."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest
import yaml

from tests.support.servers.kubernetes import Cluster, kubernetes, needs_kubernetes
from tests.support.system.ports import free_port
from tests.support.system.programs import finished, running, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_kubernetes]

EXAMPLES = Path(__file__).parents[2] / "examples" / "kubernetes"
RIGHTS = "/apis/rbac.authorization.k8s.io/v1"
PLACES = {
    "CustomResourceDefinition": "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
    "Namespace": "/api/v1/namespaces",
    "ServiceAccount": "/api/v1/namespaces/meshd-system/serviceaccounts",
    "ClusterRole": f"{RIGHTS}/clusterroles",
    "ClusterRoleBinding": f"{RIGHTS}/clusterrolebindings",
    "Role": f"{RIGHTS}/namespaces/meshd-system/roles",
    "RoleBinding": f"{RIGHTS}/namespaces/meshd-system/rolebindings",
}
ISTIO = "/apis/networking.istio.io/v1/namespaces/default"
SERVICES = "/api/v1/namespaces/default/services"


def apply(cluster: Cluster, file: Path) -> None:
    """As ``kubectl apply`` does it in an empty cluster."""
    for value in filter(None, yaml.load_all(file.read_text(encoding="utf-8"), yaml.CSafeLoader)):
        cluster.ask("POST", PLACES[value["kind"]], value)


def control_account(cluster: Cluster) -> Path:
    """A kubeconfig with no more rights than the manual gives a control plane."""
    apply(cluster, EXAMPLES / "access.yaml")
    made = cluster.ask("POST", f"{PLACES['ServiceAccount']}/control/token", {"spec": {}})
    return cluster.kubeconfig(made["status"]["token"])


def route(answer: str) -> dict[str, Any]:
    """A VirtualService that answers by itself."""
    direct = {"directResponse": {"status": 200, "body": {"string": answer}}}
    return {
        "apiVersion": "networking.istio.io/v1",
        "kind": "VirtualService",
        "metadata": {"name": "answer"},
        "spec": {"hosts": ["*"], "gateways": ["door"], "http": [direct]},
    }


def get(url: str) -> str:
    """What a gateway answers, be it an error."""
    try:
        with build_opener(ProxyHandler({})).open(url, timeout=60) as answer:
            return str(answer.read(), "utf-8")
    except HTTPError as error:
        return f"status {error.code}"


def sources(console: str) -> dict[str, Any]:
    """How the control plane's sources are, by name."""
    return {each["name"]: each for each in json.loads(get(f"{console}/debug/sources"))}


@contextmanager
def killed(cluster: Cluster) -> Iterator[Callable[[], subprocess.Popen[bytes]]]:
    """The API server ends without a word; what the block gets starts it again, and that one ends with the block."""
    port = f"--secure-port={cluster.server.rpartition(':')[2]}"
    children = Path(f"/proc/self/task/{threading.get_native_id()}/children").read_text(encoding="ascii").split()
    commands = {int(pid): Path(f"/proc/{pid}/cmdline").read_text(encoding="utf-8").split("\0")[:-1] for pid in children}
    (pid,) = (pid for pid, command in commands.items() if port in command)
    os.kill(pid, signal.SIGKILL)
    started: list[subprocess.Popen[bytes]] = []

    def start() -> subprocess.Popen[bytes]:
        with (cluster.directory / "api-server-again.log").open("wb") as log:
            started.append(subprocess.Popen(commands[pid], cwd=cluster.directory, stdout=log, stderr=log))
        return started[-1]

    try:
        yield start
    finally:
        for program in started:
            program.kill()
            program.wait()


def test_what_is_applied_to_a_cluster_is_live(tmp_path: Path) -> None:
    (tmp_path / "kubernetes").mkdir()
    with kubernetes(tmp_path / "kubernetes") as cluster:
        cluster.define_kinds("istio.io", "meshd.dev")
        store = f"kubernetes://{control_account(cluster)}"
        port = free_port()
        where = ("--listen", "127.0.0.1:0", "--console", f"127.0.0.1:{port}")
        console = f"http://127.0.0.1:{port}"
        with running(tmp_path, "control", "--store", store, "--state", "state", *where) as control:
            control.wait_for("INFO serving")
            until(lambda: get(f"{console}/ready").startswith("ready"))
            quiet = ("--admin", "off", "--health", "off", "--stats", "off", "--access-log", "off")
            with running(tmp_path, "gateway", "--port", "80=127.0.0.1:0", *quiet) as gateway:
                servers = [{"port": {"number": 80, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}]
                door = {"selector": {"istio": "ingressgateway"}, "servers": servers}
                kind = {"apiVersion": "networking.istio.io/v1", "kind": "Gateway"}
                until(
                    lambda: _created(cluster, f"{ISTIO}/gateways", kind | {"metadata": {"name": "door"}, "spec": door})
                )
                url = "http://" + gateway.wait_for(r"0\.0\.0\.0_80=(\S+)")[1]
                assert sources(console)["kubernetes"]["problem"] == "", "it may see all that it looks for"
                _live(cluster, url)
                _services(cluster, tmp_path)
                _operators(cluster, tmp_path, url)
                with killed(cluster) as start:
                    until(lambda: sources(console)["kubernetes"]["state"] == "failing")
                    assert get(url) == "second"
                    start()
                    until(lambda: _answers(cluster))
                    cluster.ask("DELETE", f"{ISTIO}/virtualservices/answer")
                    until(lambda: get(url) == "status 404")
                    assert sources(console)["kubernetes"]["state"] == "working"
            assert control.stop() == 0
        assert "Traceback" not in control.text


def _created(cluster: Cluster, path: str, value: object) -> bool:
    """A definition is served a moment after it was made."""
    try:
        cluster.ask("POST", path, value)
    except HTTPError as error:
        if error.code != 404:
            raise
        return False
    return True


def _answers(cluster: Cluster) -> bool:
    try:
        cluster.ask("GET", f"{ISTIO}/virtualservices")
    except (OSError, HTTPError):
        return False
    return True


def _live(cluster: Cluster, url: str) -> None:
    """An object, and its change, reach the proxy."""
    made = cluster.ask("POST", f"{ISTIO}/virtualservices", route("first"))
    until(lambda: get(url) == "first")
    changed = route("second")
    changed["metadata"]["resourceVersion"] = made["metadata"]["resourceVersion"]
    cluster.ask("PUT", f"{ISTIO}/virtualservices/answer", changed)
    until(lambda: get(url) == "second")


def _operators(cluster: Cluster, home: Path, url: str) -> None:
    """They change the cluster as they do a directory, once the control plane may."""
    code, text = finished(home, "get", "vs", "answer", "-o", "yaml")
    assert (code, yaml.safe_load(text)["spec"]) == (0, route("second")["spec"])
    assert "VirtualService default/answer" in finished(home, "history", "-o", "json")[1]
    (home / "route.yaml").write_text(json.dumps(route("third")))
    code, text = finished(home, "diff", "-f", "route.yaml")
    assert (code, "+        string: third" in text, "MD0132" in text) == (1, True, True), text
    code, text = finished(home, "apply", "-f", "route.yaml")
    assert (code, "has no right to patch virtualservices" in text) == (1, True), text
    apply(cluster, EXAMPLES.parents[1] / "deploy" / "editing.yaml")
    code, text = finished(home, "apply", "-f", "route.yaml")
    # A program has written it before: the one that runs this test.
    assert (code, "Python-urllib also writes this field, with another value" in text) == (1, True), text
    code, text = finished(home, "apply", "-f", "route.yaml", "--force", "--wait")
    assert (code, get(url)) == (0, "third"), text
    code, text = finished(home, "rollback", "--wait")
    assert (code, get(url)) == (0, "second"), text
    newest, change, *_ = json.loads(finished(home, "history", "-o", "json")[1])
    assert (newest["how"][:8], change["by"], change["how"]) == ("rollback", "owner", "apply")


def _services(cluster: Cluster, home: Path) -> None:
    """A Service is one of the mesh from then on, and until it is deleted."""

    def known() -> bool:
        return "shop.default.svc.cluster.local" in finished(home, "explain", "http://shop:8080/")[1]

    assert not known()
    cluster.create(SERVICES, "shop", spec={"ports": [{"name": "http", "port": 8080}]})
    until(known)
    cluster.ask("DELETE", f"{SERVICES}/shop")
    until(lambda: not known())
