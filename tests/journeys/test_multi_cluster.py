"""docs/operate/multi-cluster.md, done to the letter with two real API servers; then these die, and come back.

Where the page runs ``helm``, the chart is rendered here and applied. What controllers and kubelets would do with the
objects, the test does: it runs control planes, gateways and pods with a sidecar, and lists their endpoints.
"""

from __future__ import annotations

import base64
import json
import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import attrs
import pytest
import yaml

from tests.support.builders.resources import manifest
from tests.support.servers.kubernetes import Cluster, kubernetes, needs_kubernetes
from tests.support.system.http import application, source_states, text_or_status
from tests.support.system.namespaces import alone_with
from tests.support.system.paths import ROOT
from tests.support.system.ports import free_port
from tests.support.system.programs import FREE_PORTS, QUIET, environment, finished, output_of, running, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), needs_kubernetes]

PAGE = ROOT / "docs" / "operate" / "multi-cluster.md"
TLS = {"security.istio.io/tlsMode": "istio"}
NETWORK, REGION = "topology.istio.io/network", "topology.kubernetes.io/region"
NETS = {"east": "10.77.1", "west": "10.77.2"}
SYSTEM = "/api/v1/namespaces/meshd-system"
HERE, THERE, GATEWAY = 3, 4, 9
"""The last numbers of addresses."""


@attrs.frozen
class Side:
    """A cluster with its control plane; its addresses begin with ``net``."""

    name: str
    cluster: Cluster
    home: Path
    console: str = ""
    api: str = ""
    pin: str = ""

    def at(self, last: int) -> str:
        return f"{NETS[self.name]}.{last}"

    @contextmanager
    def pod(self, name: str, last: int) -> Iterator[None]:
        """One that serves ``hello`` and says its name, with a sidecar where capture would have it."""
        port = free_port()
        beside = ("sidecar", "--upstream", f":{port}", *FREE_PORTS, "--inbound", f"{self.at(last)}:8080")
        with (
            application("127.0.0.1", port, name),
            running(self.home, *beside, "--service-account", "hello", "--label", "app=hello", *QUIET) as sidecar,
        ):
            sidecar.wait_for("INFO ready")
            self.cluster.run_pod(name, self.at(last), node="worker", account="hello", app="hello", **TLS)
            yield

    @contextmanager
    def gateway(self, deployment: str, *more: str) -> Iterator[None]:
        """What the pods of a gateway's Deployment run."""
        made = self.cluster.ask("GET", f"/apis/apps/v1/namespaces/meshd-system/deployments/{deployment}")
        template = made["spec"]["template"]
        labels = [f"--label={name}={value}" for name, value in template["metadata"]["labels"].items()]
        account = ("--namespace", "meshd-system", "--service-account", template["spec"]["serviceAccountName"])
        with running(self.home, "gateway", *labels, *account, *more, *QUIET) as gateway:
            gateway.wait_for("INFO ready")
            yield


@attrs.frozen
class Shell:
    """Who follows the page: contexts by the clusters' names, and the programs that it names."""

    home: Path

    @classmethod
    def of(cls, home: Path, clusters: dict[str, Cluster]) -> Shell:
        config: dict[str, object] = {"apiVersion": "v1", "kind": "Config", "current-context": "east"}
        for each in ("clusters", "users", "contexts"):
            config[each] = []
        for name, cluster in clusters.items():
            own = yaml.safe_load(cluster.kubeconfig().read_text())
            renamed = {"clusters": own["clusters"], "users": own["users"]}
            for kind, listed in renamed.items():
                config[kind] += [each | {"name": name} for each in listed]  # type: ignore[operator]
            config["contexts"] += [{"name": name, "context": {"cluster": name, "user": name}}]  # type: ignore[operator]
        (home / "kubeconfig").write_text(yaml.safe_dump(config))
        (home / "bin").mkdir()
        # Without this directory in its PATH, our `helm` finds the real one.
        path = os.environ["PATH"]
        for program, command in {"meshd": "-m meshd", "helm": f"{ROOT}/tests/support/system/helm.py"}.items():
            (home / "bin" / program).write_text(f'#!/bin/sh\nPATH="{path}" exec {sys.executable} {command} "$@"\n')
            (home / "bin" / program).chmod(0o755)
        (home / "examples").symlink_to(ROOT / "examples")
        (home / "hello.yaml").symlink_to(ROOT / "examples/kubernetes/hello.yaml")
        return cls(home)

    def run(self, text: str) -> str:
        """What a block of the page says."""
        environ = environment(self.home) | {"KUBECONFIG": str(self.home / "kubeconfig"), "PYTHONPATH": str(ROOT)}
        environ["PATH"] = f"{self.home / 'bin'}:{os.environ['PATH']}"
        return output_of(["bash", "-euo", "pipefail", "-c", text], cwd=self.home, env=environ)


@contextmanager
def cluster_of(home: Path, name: str) -> Iterator[Cluster]:
    """One that knows the kinds, and has a node."""
    home.mkdir()
    with kubernetes(home, f"--advertise-address={NETS[name]}.1") as cluster:
        cluster.define_kinds("istio.io", "meshd.dev")
        cluster.ask("POST", "/api/v1/nodes", {"metadata": {"name": "worker", "labels": {REGION: name}}})
        yield cluster


@contextmanager
def controlled(name: str, cluster: Cluster, home: Path) -> Iterator[Side]:
    """The control plane that was installed: as its Deployment says, but for ports and directories."""
    made = cluster.ask("GET", "/apis/apps/v1/namespaces/meshd-system/deployments/meshd-control")
    (container,) = made["spec"]["template"]["spec"]["containers"]
    (home / "cacerts").mkdir(parents=True)
    for file, data in cluster.ask("GET", f"{SYSTEM}/secrets/cacerts")["data"].items():
        (home / "cacerts" / file).write_bytes(base64.b64decode(data))
    token = cluster.token("meshd-control")
    port = free_port()
    changed = {
        "--store": f"kubernetes://{cluster.kubeconfig(token)}",
        "--state": "state",
        "--listen": "127.0.0.1:0",
        "--console": f"127.0.0.1:{port}",
        "--ca-dir": "cacerts",
    }
    pairs = [each.partition("=") for each in container["args"] if not each.startswith(("--webhook", "--private"))]
    args = [f"{flag}={changed.get(flag, value)}" if equals else flag for flag, equals, value in pairs]
    with running(home, *args) as control:
        api, pin = control.wait_for(r"INFO serving.* api=(\S+).* ca_hash=(\S+)").groups()
        side = Side(name, cluster, home, f"http://127.0.0.1:{port}", api, pin)
        until(lambda: text_or_status(f"{side.console}/ready").startswith("ready"))
        yield side
        assert "Traceback" not in control.text


def fill_token(cluster: Cluster) -> None:
    """What Kubernetes does with a Secret for an account's token."""
    made = cluster.ask("GET", f"{SYSTEM}/secrets/meshd-reader")
    token = cluster.token("meshd-reader")
    data = {"token": token.encode(), "ca.crt": cluster.authority.read_bytes()}
    made["data"] = {name: base64.b64encode(value).decode() for name, value in data.items()}
    cluster.ask("PUT", f"{SYSTEM}/secrets/meshd-reader", made)


@contextmanager
def client(one: Side, *more: str) -> Iterator[Callable[[], str]]:
    """Whoever calls ``hello`` from a cluster, and what is answered."""
    port = free_port()
    outbound = ("--outbound", f"127.0.0.1:{port}", "--service", "client", "--label", f"{REGION}={one.name}", *QUIET)
    with running(one.home, "sidecar", *outbound, *more) as sidecar:
        sidecar.wait_for("INFO ready")
        yield lambda: text_or_status("http://hello/", proxy=f"127.0.0.1:{port}")


@pytest.mark.undisturbed(reason="it changes its cluster until the end; test_restarts_real.py has such restarts")
def test_two_clusters_are_one_mesh(tmp_path: Path) -> None:
    root, install, reader, join, hello, call_it = re.findall(
        r"^```sh\n(.*?)^```", PAGE.read_text("utf-8"), re.MULTILINE | re.DOTALL
    )
    addresses = [f"{net}.{last}" for net in NETS.values() for last in (1, HERE, THERE, GATEWAY)]
    with ExitStack() as stack:
        stack.enter_context(alone_with(*addresses))
        clusters = {name: stack.enter_context(cluster_of(tmp_path / f"{name}-servers", name)) for name in NETS}
        shell = Shell.of(tmp_path, clusters)
        shell.run(root)
        shell.run(install)
        east, west = (
            stack.enter_context(controlled(name, cluster, tmp_path / f"{name}-mesh"))
            for name, cluster in clusters.items()
        )
        shell.run(reader)
        for cluster in clusters.values():
            fill_token(cluster)
        shell.run(join)
        shell.run(hello)
        for one in (east, west):
            one.cluster.set_load_balancer(f"{SYSTEM}/services/meshd-eastwest", {"ip": one.at(GATEWAY)})
        stack.enter_context(west.pod("there", THERE))
        west.cluster.list_endpoints("hello", 8080, there=west.at(THERE))
        call = stack.enter_context(client(east))
        with west.gateway("meshd-eastwest", f"--port=15443={west.at(GATEWAY)}:15443"):
            until(lambda: call() == "there")
            with east.gateway("meshd-gateway", "--port=80=127.0.0.1:8080"):
                forwarded, asked = call_it.split("sleep 1\n")
                assert "port-forward" in forwarded
                assert shell.run(asked) == "there"
            _announce_gateway(east, west, call)
            _look_after(east, west)
            _fail_over(east, call)
            _servers_die(east, west, call, stack)
        assert call().startswith("status 503"), "there is no other way than by the gateway"
        shell.run("kubectl --context east -n meshd-system delete secret istio-remote-secret-west")
        until(lambda: "cluster west" not in source_states(east.console))
        until(lambda: west.at(GATEWAY) not in endpoints(east))


def endpoints(one: Side) -> str:
    """All that the client knows."""
    return finished(one.home, "proxy-config", "endpoints", "client", "-o", "json")[1]


def _announce_gateway(east: Side, west: Side, call: Callable[[], str]) -> None:
    """The east gets no registration of the west's gateway, so only its pod shows that callers can name an instance."""
    assert f"{west.at(THERE)}:8080" not in endpoints(east)
    deployment = west.cluster.ask("GET", "/apis/apps/v1/namespaces/meshd-system/deployments/meshd-eastwest")
    metadata = {"name": "eastwest", "labels": deployment["spec"]["template"]["metadata"]["labels"]}
    spec = {"serviceAccountName": "meshd-eastwest", "containers": [{"name": "istio-proxy", "image": "meshd"}]}
    pod = west.cluster.ask("POST", f"{SYSTEM}/pods", {"metadata": metadata, "spec": spec})
    status = {"phase": "Running", "podIP": west.at(GATEWAY), "conditions": [{"type": "Ready", "status": "True"}]}
    west.cluster.ask("PUT", f"{SYSTEM}/pods/eastwest/status", pod | {"status": status})
    target = {"kind": "Pod", "namespace": "meshd-system", "name": "eastwest"}
    endpoint_slice = {
        "metadata": {"name": "eastwest", "labels": {"kubernetes.io/service-name": "meshd-eastwest"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [west.at(GATEWAY)], "conditions": {"ready": True}, "targetRef": target}],
        "ports": [{"name": "tls", "port": 15443}],
    }
    west.cluster.ask("POST", "/apis/discovery.k8s.io/v1/namespaces/meshd-system/endpointslices", endpoint_slice)
    until(lambda: f"{west.at(THERE)}:8080" in endpoints(east))
    assert call() == "there"


def _look_after(east: Side, west: Side) -> None:
    """A pod of the west joins the control plane of the east by its own cluster's word, and is where it is."""
    home = west.home / "guest"
    home.mkdir()
    (home / "token").write_text(west.cluster.token("hello", "default", audiences=["meshd"]))
    joins = ("--control", east.api, "--ca-hash", east.pin, "--token-file", "token", "--service-account", "hello")
    with client(
        attrs.evolve(west, home=home), *joins, "--label", "topology.istio.io/cluster=west", "--service", "guest"
    ) as call:
        assert call() == "there"
        rows = json.loads(finished(east.home, "proxy-status", "-o", "json")[1])
        assert {"west"} == {each["cluster"] for each in rows if each["service"] == "guest"}
        found = json.loads(finished(east.home, "proxy-config", "endpoints", "guest", "-o", "json")[1])
        assert f"{west.at(THERE)}:8080" in {each["address"] for each in found}, "it needs no gateway to its own network"


def _fail_over(east: Side, call: Callable[[], str]) -> None:
    """Where a cluster has its own, these are called, and the others when they go."""
    rule = {"host": "hello", "trafficPolicy": {"outlierDetection": {"consecutive5xxErrors": 5}}}
    east.cluster.apply(manifest("DestinationRule", "hello", rule))
    with east.pod("here", HERE):
        east.cluster.list_endpoints("hello", 8080, here=east.at(HERE))
        until(lambda: call() == "here")
        assert {call() for _ in range(20)} == {"here"}
        east.cluster.list_endpoints("hello", 8080)
        until(lambda: call() == "there")


def _servers_die(east: Side, west: Side, call: Callable[[], str], stack: ExitStack) -> None:
    """What they have said last stays in force; what has changed meanwhile is known soon after they are back."""
    west.cluster.process.kill()
    until(lambda: source_states(east.console)["cluster west"]["state"] == "failing")
    assert call() == "there"
    start_again(west.cluster)
    west.cluster.list_endpoints("hello", 8080)
    until(lambda: call().startswith("status 503"))
    assert source_states(east.console)["cluster west"]["problem"] == ""
    # The one that has the configuration, and the Secret that leads to the other.
    east.cluster.process.kill()
    west.cluster.list_endpoints("hello", 8080, there=west.at(THERE))
    until(lambda: call() == "there")
    start_again(east.cluster)
    east.cluster.ask("DELETE", "/apis/networking.istio.io/v1/namespaces/default/destinationrules/hello")
    until(lambda: "DestinationRule" not in finished(east.home, "get", "dr")[1])
    assert call() == "there"


def start_again(cluster: Cluster) -> None:
    """An API server serves Istio's kinds later than its own."""
    cluster.process.start()
    rules = "/apis/networking.istio.io/v1/namespaces/default/destinationrules"
    until(lambda: cluster.ask("GET", rules), ignoring=OSError)
