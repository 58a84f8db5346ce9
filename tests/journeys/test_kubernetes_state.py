"""Control planes keep their state in a real API server, with the rights of the chart.

There is no kubelet: the test starts what a pod would run.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode
from contextlib import ExitStack

import pytest

from tests.support.servers.kubernetes import chart_account, kubernetes, needs_kubernetes
from tests.support.system.http import fetch, ready_console, text_or_status
from tests.support.system.machines import STATE, ReplicaMachine
from tests.support.system.ports import free_port
from tests.support.system.programs import QUIET, finished, running, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    needs_kubernetes,
    pytest.mark.undisturbed(reason="it replaces its control planes itself"),
]

SYSTEM = "/api/v1/namespaces/meshd-system"
THIEF = "spiffe://cluster.local/ns/default/sa/thief"


class Pod(ReplicaMachine):
    """A control plane with an empty directory."""

    def __init__(self, home, store):
        home.mkdir()
        self.home, self.port = home, free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        self.console = f"127.0.0.1:{free_port()}"
        self.alone = ("control", "--store", store, "--listen", f"127.0.0.1:{self.port}", "--console", self.console)
        self.command = (*self.alone, "--state-secret", "meshd-system/meshd-state")

    def run(self, *arguments):
        code, text = finished(self.home, *arguments)
        assert code == 0, text
        return text

    @property
    def root(self):
        return (self.home / STATE / "signing-root.pem").read_text()


class Mesh:
    def __init__(self, directory, cluster, stack):
        self.directory, self.cluster, self.stack = directory, cluster, stack
        self.store = f"kubernetes://{chart_account(cluster, 'MutatingWebhookConfiguration')}"

    def launch(self, name, *flags):
        pod = Pod(self.directory / name, self.store)
        pod.program = self.stack.enter_context(running(pod.home, *pod.command, *flags))
        return pod

    def secrets(self):
        return self.cluster.ask("GET", f"{SYSTEM}/secrets?labelSelector=meshd.dev/state")["items"]


@pytest.fixture
def mesh(tmp_path_factory):
    directory = tmp_path_factory.mktemp("mesh")
    with kubernetes(tmp_path_factory.mktemp("kubernetes")) as cluster, ExitStack() as stack:
        yield Mesh(directory, cluster, stack)
    for output in directory.glob("*/output-*"):
        assert "Traceback" not in output.read_text()


def move_the_state_from_a_directory(mesh):
    old = Pod(mesh.directory / "old", mesh.store)
    program = mesh.stack.enter_context(running(old.home, *old.alone))
    ready_console(program)
    old.run("operator", "add", "before", "--role", "viewer")
    used, unused = old.token("thief")[0], old.token("web")[0]
    assert old.ask(used)[0] == 200

    flags = ("--state", STATE, "--store", mesh.store, "--state-secret", "meshd-system/meshd-state")
    with running(old.home, "state", "mirror", *flags) as mirror:
        mirror.wait_for("have the same state")
        one, other = mesh.one, mesh.other = mesh.launch("one"), mesh.launch("other")
        for pod in (one, other):
            ready_console(pod.program)
            assert pod.root == old.root
        assert "before" in other.run("operator", "list")
        assert (one.ask(used)[0], one.ask(unused)[0], other.ask(unused)[0]) == (403, 200, 403)
        assert (one.home / STATE / "history" / "index.json").exists()
        assert program.stop() == 0
        assert "still valid: 1" in one.run("cert", "ban", THIEF)
        assert mirror.stop() == 0
    # A return to the directory finds the ban.
    assert THIEF in old.run("cert", "banned")
    assert not (old.home / STATE / "replica.json").exists()


def start_sidecar(mesh, pod, name, *flags):
    token, pin = pod.token(name)
    home = mesh.directory / name
    home.mkdir()
    joining = ("--control", pod.url, "--token", token, "--ca-hash", pin, "--service", name)
    sidecar = mesh.stack.enter_context(
        running(home, "sidecar", *joining, "--inbound", f"127.0.0.1:{free_port()}", *flags, *QUIET, forked=True)
    )
    sidecar.wait_for("INFO ready")
    return sidecar


def statuses(pod):
    return {row["service"]: row["status"] for row in json.loads(pod.run("proxy-status", "-o", "json"))}


def see_the_whole_mesh_at_each_control_plane(mesh):
    one, other, outbound = mesh.one, mesh.other, free_port()
    # The console of a control plane is the application of both sidecars.
    start_sidecar(mesh, one, "shop", "--upstream", one.console, "--outbound", f"127.0.0.1:{outbound}")
    start_sidecar(mesh, other, "stock", "--upstream", other.console, "--outbound", "127.0.0.1:0")
    for pod in (one, other):
        until(lambda pod=pod: statuses(pod) == {"shop": "SYNCED", "stock": "SYNCED"})
    port = other.console.rpartition(":")[2]
    until(lambda: fetch(f"http://127.0.0.1:{outbound}/", host=f"stock:{port}").status == 200, ignoring=OSError)
    for pod in (one, other):
        assert "2 proxies" in finished(pod.home, "check")[1]
        assert f"outbound|{port}||stock" in pod.run("proxy-config", "routes", "shop", "-o", "json")
        assert re.search(r"(?s)(?=.*\bshop\b)(?=.*\bstock\b)", pod.run("tap", "--since", "5m", "--mesh"))
        until(
            lambda pod=pod: (
                '"source":"default/shop","target":"default/stock"'
                in text_or_status(f"http://{pod.console}/debug/graph?history=1")
            )
        )
    assert "2 proxies" in one.run("wait")


def find_no_state_in_the_configuration(mesh):
    (head,) = (each for each in mesh.secrets() if each["metadata"]["name"] == "meshd-state")
    assert any(b"PRIVATE KEY" in b64decode(value) for value in head["data"].values())
    credential = {"tls.crt": mesh.one.root, "tls.key": (mesh.one.home / STATE / "ca" / "key.pem").read_text()}
    for name, kind in (("meshd-state-copy", head["type"]), ("later", "Opaque")):
        mesh.cluster.create(f"{SYSTEM}/secrets", name, type=kind, stringData=credential)
    until(lambda: "later" in mesh.one.run("get", "secret", "-n", "meshd-system"))
    assert "meshd-state" not in mesh.one.run("get", "secret", "-n", "meshd-system")


def rotate_the_root(mesh):
    one, other, before = mesh.one, mesh.other, mesh.one.root
    one.run("ca", "rotate", "prepare")
    until(lambda: finished(other.home, "ca", "rotate", "activate")[0] == 0)
    until(lambda: before != one.root == other.root)
    assert statuses(other) == {"shop": "SYNCED", "stock": "SYNCED"}


def lose_the_ca(mesh):
    cluster, root, backup = mesh.cluster, mesh.one.root, mesh.secrets()
    for pod in (mesh.one, mesh.other):
        assert pod.program.stop() == 0
    flags = ["--control", "https://meshd-control.meshd-system.svc:15012", "--ca-hash", f"sha256:{'ab' * 32}"]
    spec = {"containers": [{"name": "istio-proxy", "image": "meshd", "args": ["sidecar", *flags]}]}
    cluster.create("/api/v1/namespaces/default/pods", "web", spec=spec)

    def lose_state():
        cluster.ask("DELETE", f"{SYSTEM}/secrets?labelSelector=meshd.dev/state")

    lose_state()
    refused = mesh.launch("refused", "--abandon-root", "0123456789abcdef").program
    assert refused.wait() != 0
    assert f"the proxy of the pod default/web has the root {'ab' * 8}" in refused.text
    assert not mesh.secrets()

    for secret in backup:
        cluster.ask("POST", f"{SYSTEM}/secrets", secret | {"metadata": secret["metadata"] | {"resourceVersion": ""}})
    restored = mesh.launch("restored", "--webhooks", "127.0.0.1:0")
    ready_console(restored.program)
    assert restored.root == root
    assert THIEF in restored.run("cert", "banned")
    until(lambda: "requests_watched" in (restored.home / STATE / "audit.log").read_text())
    restored.program.wait_for("the webhook configuration now contains")
    restored.run("state", "save", "saved", "--store", mesh.store, "--state-secret", "meshd-system/meshd-state")
    assert (restored.home / "saved" / "signing-root.pem").read_text() == root
    assert restored.program.stop() == 0

    lose_state()
    lost = mesh.launch("asked").program.wait_for(r"the MutatingWebhookConfiguration meshd has .* --abandon-root (\w+)")[
        1
    ]
    new = mesh.launch("new", "--abandon-root", lost)
    ready_console(new.program)
    assert new.root != root


def test_a_new_mesh_has_one_ca_which_is_never_replaced_silently(mesh):
    one, other = mesh.launch("one", "--webhooks", "127.0.0.1:0"), mesh.launch("other")
    for pod in (one, other):
        ready_console(pod.program)
    assert one.root == other.root
    start_sidecar(mesh, one, "shop", "--upstream", one.console, "--outbound", "127.0.0.1:0")
    until(lambda: statuses(other) == {"shop": "SYNCED"})
    one.program.wait_for("the webhook configuration now contains")
    for pod in (one, other):
        assert pod.program.stop() == 0
    mesh.cluster.ask("DELETE", f"{SYSTEM}/secrets?labelSelector=meshd.dev/state")
    mesh.launch("refused").program.wait_for("the CA of the mesh is missing")
    assert not mesh.secrets()


@pytest.mark.long
def test_the_life_of_the_state(mesh):
    move_the_state_from_a_directory(mesh)
    see_the_whole_mesh_at_each_control_plane(mesh)
    find_no_state_in_the_configuration(mesh)
    rotate_the_root(mesh)
    lose_the_ca(mesh)
