"""The scenarios for docs/reference/state.md that need real processes."""

from __future__ import annotations

import base64
import json
import os
import shutil
import socket
import ssl
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from urllib.error import HTTPError

import pytest

from tests.support.builders.corpus import corpus_path
from tests.support.builders.resources import authorization_policy, resource
from tests.support.disturbances.plan import LastPart
from tests.support.disturbances.processes import disturb
from tests.support.fakes.acme import HOST, SITE
from tests.support.fakes.authorities import FakeVault, VaultHandler
from tests.support.servers.acme import AUTHORITY, home, pebble
from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.servers.kubernetes import (
    GATEWAY_API_DEFAULT,
    Cluster,
    apply_file,
    conditions,
    control_account,
    gateway_api_object,
    kubernetes,
    needs_kubernetes,
    status,
)
from tests.support.system.http import ThreadedServer, application, text_or_status
from tests.support.system.namespaces import alone_with
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    PATIENCE,
    QUIET,
    Program,
    answering,
    finished,
    replace_file,
    running,
    running_control,
    running_forked,
    until,
)

__all__ = ["home"]

pytestmark = pytest.mark.slow
state = pytest.mark.state

ACME = ("--acme", "you@example.com", "--acme-directory", f"https://localhost:{AUTHORITY}/dir")
PORTS = ("--port", "80=127.0.0.1:80", "--port", "443=127.0.0.1:443", *QUIET)


def served_certificate() -> bytes:
    """The certificate with which the site responds."""
    context = ssl._create_unverified_context()
    with (
        socket.create_connection(("127.0.0.1", 443), PATIENCE) as plain,
        context.wrap_socket(plain, server_hostname=HOST) as secure,
    ):
        secure.sendall(f"GET / HTTP/1.1\r\nhost: {HOST}\r\n\r\n".encode())
        assert secure.recv(4096).startswith(b"HTTP/1.1 200")
        return secure.getpeercert(binary_form=True)


def disturb_site(part: LastPart, *programs: Program) -> None:
    """The site keeps its first certificate, and nobody orders another one."""

    def count_orders() -> int:
        return sum(program.text.count("INFO received a certificate") for program in programs)

    until(count_orders)
    first = until(served_certificate, ignoring=OSError)
    # The last configuration of an order removes its challenge.
    until(lambda: programs[0] is programs[-1] or programs[0].run_meshd("wait")[0] == 0)
    disturb(part, programs, lambda: served_certificate() == first, lambda: count_orders() == 1)


@state("certificates from ACME")
def test_https_with_certificates_of_the_control_plane(home: Path, last_part: LastPart) -> None:
    with (
        pebble(home),
        running_control(home, *ACME, "--acme-ca-file", "roots.pem", config=SITE) as control,
        running(home, "gateway", *PORTS) as gateway,
    ):
        disturb_site(last_part, control, gateway)


@state("certificates from ACME")
def test_https_with_certificates_of_the_gateway(home: Path, last_part: LastPart) -> None:
    flags = ("--config", "site.yaml", "--state", "state", *ACME, "--acme-ca-file", "roots.pem")
    with pebble(home), running(home, "gateway", *flags, *PORTS) as gateway:
        disturb_site(last_part, gateway)


@needs_etcd
@pytest.mark.long
@state("certificates from ACME")
def test_https_with_two_control_planes(home: Path, last_part: LastPart) -> None:
    (home / "state.key").write_text("A" * 43 + "=")
    with ExitStack() as stack:
        stack.enter_context(pebble(home))
        etcd = stack.enter_context(Etcd(home / "etcd"))
        shared = ("--store", f"etcd://127.0.0.1:{etcd.port}", "--state-key", str(home / "state.key"))
        flags = (*shared, *ACME, "--acme-ca-file", str(home / "roots.pem"))
        # The port is part of the name with which a control plane takes the right to order.
        first, second = (
            stack.enter_context(running_control(home / name, *flags, "--listen", f"127.0.0.1:{free_port()}"))
            for name in "ab"
        )
        assert first.run_meshd("apply", "-f", str(home / "site.yaml"))[0] == 0
        urls = ",".join(each.wait_for(r"INFO serving api=(\S+)")[1] for each in (first, second))
        account = ("--namespace", "istio-system", "--service-account", "istio-ingressgateway")
        token = json.loads(first.run_meshd("token", "create", *account, "--state", "state", "-o", "json")[1])
        access = ("--control", urls, "--token", token["token"], "--ca-hash", token["ca_hash"], *account)
        disturb_site(last_part, first, second, stack.enter_context(running(home, "gateway", *access, *PORTS)))


@state("last valid versions of resources", "history of the configuration")
def test_a_policy_stays_in_force_while_its_file_is_invalid(tmp_path: Path, last_part: LastPart) -> None:
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    policy = authorization_policy("{action: DENY, rules: [{to: [{operation: {paths: [/a]}}]}]}", "p", "istio-system")
    with (
        running_control(tmp_path, config=answering(80)) as control,
        running_forked(tmp_path, "gateway", "--port", f"80=127.0.0.1:{port}", *QUIET) as gateway,
    ):
        gateway.wait_for("INFO ready")
        replace_file(tmp_path / "store/policy.yaml", policy)
        until(lambda: text_or_status(f"{url}/a") == "status 403", ignoring=OSError)
        replace_file(tmp_path / "store/policy.yaml", policy.replace("DENY", "DENI"))
        until(lambda: "DENI" in finished(tmp_path, "analyze")[1])
        until(lambda: finished(tmp_path, "history")[1].count("\n") > 2)
        versions = finished(tmp_path, "history")[1].count("\n")

        def has_history() -> None:
            assert finished(tmp_path, "history")[1].count("\n") == versions

        last_part.final_checks.append(has_history)
        # `meshd backup` refuses a store that has a policy in force only with an error.
        last_part.names = [name for name in last_part.names if name != "restore"]
        expected = ["TEXT", "status 403"]
        disturb(last_part, [control, gateway], lambda: [text_or_status(f"{url}/{path}") for path in "ba"] == expected)


@state("intermediate CA")
def test_certificates_are_issued_while_vault_is_sealed(tmp_path: Path, last_part: LastPart) -> None:
    (tmp_path / "token").write_text("hvs.given\n")
    with ThreadedServer(VaultHandler) as server:
        server.vault = FakeVault(time.time)
        with running_control(tmp_path, "--vault", f"{server.url}/pki", "--vault-login", "token:token") as control:
            server.vault.sealed = True

            def signs() -> None:
                shutil.rmtree(tmp_path / "gateway", ignore_errors=True)
                with running_forked(tmp_path, "gateway", "--state", "gateway", *QUIET) as gateway:
                    gateway.wait_for("INFO ready")
                    assert gateway.stop() == 0

            last_part.final_checks.append(signs)
            disturb(last_part, [control])


@needs_kubernetes
@pytest.mark.long
@state("objects of other clusters")
def test_another_cluster_stays_known_while_its_server_is_down(tmp_path: Path, last_part: LastPart) -> None:
    address, port = "10.77.0.2", 8080
    with (
        alone_with("10.77.0.1", address),
        kubernetes(tmp_path / "kubernetes", "--advertise-address=10.77.0.1") as cluster,
        application(address, port, "hello"),
    ):
        cluster.create("/api/v1/namespaces/default/services", "hello", spec={"ports": [{"name": "http", "port": port}]})
        cluster.list_endpoints("hello", port, there=address)
        data = {"west": base64.b64encode(cluster.kubeconfig().read_bytes()).decode()}
        secret = resource("Secret", "west", data, namespace="istio-system", labels={"istio/multiCluster": "true"})
        with (
            running_control(tmp_path, config=secret) as control,
            running(tmp_path, "sidecar", "--service", "client", *QUIET) as sidecar,
        ):

            def responds() -> bool:
                return text_or_status(f"http://hello:{port}/", proxy="127.0.0.1:15001") == "hello"

            until(responds, ignoring=OSError)
            until(lambda: list(tmp_path.glob("state/clusters/*")))
            cluster.process.kill()
            disturb(last_part, [control, sidecar], responds)


@pytest.mark.corpus
@needs_kubernetes
@pytest.mark.long
@state("status in Kubernetes")
def test_a_status_is_not_written_again(cluster: Cluster, tmp_path: Path, last_part: LastPart) -> None:
    for name in ("gatewayclasses", "gateways"):
        apply_file(cluster, corpus_path(f"gateway-api/config/crd/standard/gateway.networking.k8s.io_{name}.yaml"))
    listeners = [{"name": "http", "port": 80, "protocol": "HTTP"}]
    for each in (
        gateway_api_object("GatewayClass", "meshd", controllerName="meshd.dev/gateway-controller"),
        gateway_api_object("Gateway", "door", gatewayClassName="meshd", listeners=listeners),
    ):
        until(partial(cluster.apply, each), ignoring=HTTPError)
    path = f"{GATEWAY_API_DEFAULT}/gateways/door"
    with (
        running_control(tmp_path, "--store", f"kubernetes://{control_account(cluster)}") as control,
        running_forked(tmp_path, "gateway", "--port", "80=127.0.0.1:0", *QUIET),
    ):
        until(lambda: conditions(status(cluster, path)).get("Programmed") == "True Programmed")
        before = cluster.ask("GET", path)

        def writes_status() -> None:
            until(lambda: "now writes the status" in control.text.rpartition("INFO serving")[2])
            assert cluster.ask("GET", path) == before

        last_part.final_checks.append(writes_status)
        disturb(last_part, [control], lambda: cluster.ask("GET", path) == before)


@pytest.mark.long
@state("identities of a node agent")
def test_programs_get_their_kept_certificates(tmp_path: Path, last_part: LastPart) -> None:
    spec = f"{{serviceAccount: orders, nodes: ['*'], selectors: {{uids: [{os.getuid()}]}}}}"
    with (
        running_control(tmp_path, config=resource("WorkloadIdentity", "orders", spec, api="meshd.dev/v1")) as control,
        running(tmp_path, "agent", "--keep-keys", "--socket", "run/agent.sock") as agent,
    ):

        def has_identity() -> bool:
            return "/sa/orders" in finished(tmp_path, "cert", "fetch")[1]

        agent.wait_for("serving the Workload API")
        until(has_identity)
        until(lambda: "PRIVATE KEY" in (tmp_path / ".local/state/meshd/agent/keys.json").read_text(), ignoring=OSError)
        disturb(last_part, [control, agent], has_identity)
