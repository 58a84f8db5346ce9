"""Each shipped alert fires in a real Prometheus, after a real fault of real processes. Only its delay is removed."""

from __future__ import annotations

import socket
import sys
import time
from contextlib import ExitStack, suppress

import pytest
import yaml

from meshd.certs.x509.ca_keys import make_root
from meshd.units import DAYS
from tests.support.builders.pki import make_ca, make_crl
from tests.support.builders.resources import resource, static_service
from tests.support.servers import etcd
from tests.support.servers.alerts import SITE, VISITOR_ALERTS, expiring_certificate, without_delays
from tests.support.servers.prometheus import needs_prometheus, start_prometheus
from tests.support.system.http import Handler, ThreadedServer, fetch
from tests.support.system.ports import free_port
from tests.support.system.programs import FREE_PORTS, ServerProcess, control_arguments, finished, replace_file, running

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(900), needs_prometheus]

SERVERS = ("--admin", "off", "--health", "off", "--stats", "127.0.0.1:0", "--drain-timeout", "0", "--workers", "1")
STORE_ALERTS = {"ProxiesTrustAnotherRoot", "ControlPlaneLost", "EtcdMemberDown", "SourceFails"}
MAX_CONNECTIONS = 40
ROLLOUT = "{stable: v1, steps: [50], stepDuration: 60s}"


class Working(Handler):
    def do_GET(self) -> None:
        self.read_body()
        self.reply(200)

    do_POST = do_GET


class Machine:
    """The processes of one test."""

    def __init__(self, home, stack):
        self.home, self.stack, self.fired = home, stack, set()

    def start(self, *arguments):
        return self.stack.enter_context(running(self.home, *arguments))

    def control(self, name, *flags):
        """Its root expires soon, and its short certificates do not."""
        directory, root = self.home / name, make_root("cluster.local", time.time() - 180 * DAYS, lifetime=200 * DAYS)
        arguments = control_arguments(directory)
        (directory / "ca.pem").write_text(root.certificate_pem)
        (directory / "key.pem").touch(0o600)
        (directory / "key.pem").write_text(root.key_pem)
        ca = ("--ca-cert", str(directory / "ca.pem"), "--ca-key", str(directory / "key.pem"))
        control = self.start(*arguments, *ca, "--certificate-ttl", "5h", *flags)
        control.wait_for("INFO serving")
        return control

    def sidecar(self, service, port, *flags):
        sidecar = self.start("sidecar", "--service", service, "--upstream", f":{port}", *FREE_PORTS, *SERVERS, *flags)
        sidecar.wait_for("INFO ready")
        return sidecar

    def run(self, *arguments):
        code, text = finished(self.home, *arguments)
        assert code == 0, text

    def monitor(self):
        folder = self.home / "monitoring"
        folder.mkdir()
        (folder / "prometheus.yml").write_text("global: {scrape_interval: 4s, evaluation_interval: 1s}\n")
        self.run("prometheus", "monitoring")
        rules = folder / "meshd-alerts.yaml"
        rules.write_text(without_delays(rules.read_text()))
        self.shipped = {each["alert"] for each in yaml.safe_load(rules.read_text())["groups"][0]["rules"]}
        self.prometheus = self.stack.enter_context(start_prometheus(folder))

    def firing(self):
        return {name for (name,) in self.prometheus.by('ALERTS{alertstate="firing"}', "alertname")}

    def expect(self, *alerts, urls=()):
        deadline, missing = time.monotonic() + 120, set(alerts)
        while missing := missing - self.firing():
            assert time.monotonic() < deadline, missing
            for url in urls:
                with suppress(OSError):
                    fetch(url)
            time.sleep(0.5)
        self.fired.update(alerts)


@pytest.fixture
def machine(tmp_path):
    with ExitStack() as stack:
        yield Machine(tmp_path, stack)


def test_the_alerts_about_visitors_and_proxies(machine, tmp_path):
    enter, store = machine.stack.enter_context, tmp_path / "first/store"
    failing, public, closed = free_port(), free_port(), free_port()
    command = [sys.executable, "-c", SITE, "127.0.0.1", str(failing)]
    site = enter(ServerProcess(command, tmp_path / "site.log", lambda: fetch(f"http://127.0.0.1:{failing}/").status))
    working = enter(ThreadedServer(Working)).server_port
    taken = enter(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
    control = machine.control("first")
    stable, canary = (
        machine.sidecar("shop", working, "--version", "v1"),
        machine.sidecar("shop", failing, "--version", "v2"),
    )
    ingress = machine.start(
        "gateway",
        f"--limit=connections={MAX_CONNECTIONS}",
        f"--port=80=127.0.0.1:{public}",
        "--port=443=127.0.0.1:0",
        *SERVERS,
    )
    machine.run("publish", "shop", "127.0.0.1", "--no-wait")
    machine.monitor()
    machine.prometheus.scraped(4)
    machine.expect("RootCertificateExpires", "CheckWarning")
    assert "CertificateNotRenewed" not in machine.firing()
    assert machine.prometheus.by("meshd_cert_warning_timestamp_seconds > time()", "job")
    assert machine.firing().isdisjoint({*VISITOR_ALERTS, "Incident", "ProxyDown", "ServiceDown", "ServiceGone"})

    url = f"http://127.0.0.1:{public}/"
    replace_file(store / "old.yaml", expiring_certificate("istio-system"))
    machine.expect(*VISITOR_ALERTS, "Incident", urls=[f"{url}slow"])
    ca = make_ca()
    (tmp_path / "roots.pem").write_text(ca.pem + make_crl(ca, next_update=time.time() + 3600))
    tls = {"mode": "SIMPLE", "caCertificates": str(tmp_path / "roots.pem")}
    rule = resource("DestinationRule", "bank", {"host": "bank.test", "trafficPolicy": {"tls": tls}})
    replace_file(store / "bank.yaml", static_service("bank.test", number=closed) + rule)
    machine.expect("RevocationListExpires")
    replace_file(store / "rollout.yaml", resource("Rollout", "shop", ROLLOUT))
    machine.expect("RolloutFailed", urls=[url] * 10)

    server = {"port": {"number": taken, "name": "http", "protocol": "HTTP"}, "hosts": ["a.test"]}
    gateway = {"selector": {"istio": "ingressgateway"}, "servers": [server]}
    limit = {"shared": True, "redis": f"127.0.0.1:{closed}", "limits": [{"requests": 1000, "per": "second"}]}
    replace_file(store / "faults.yaml", resource("Gateway", "taken", gateway) + resource("RateLimit", "a", limit))
    site.kill()
    machine.expect("ConfigurationRejected", "DependencyDown", "ServiceDown", "CheckError", urls=[url])
    with ExitStack() as visitors:
        for _ in range(MAX_CONNECTIONS):
            visitor = visitors.enter_context(socket.create_connection(("127.0.0.1", public)))
            visitor.sendall(b"POST / HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: 9\r\n\r\n")
        machine.expect("ProxyOverloaded", urls=[url])
    stable.stop()
    canary.stop()
    ingress.kill()
    machine.expect("ServiceGone", "ProxyDown")
    control.kill()
    machine.expect("ControlPlaneDown")
    assert machine.fired == machine.shipped - STORE_ALERTS - {"CertificateNotRenewed"}


@pytest.mark.skipif(etcd.ETCD is None, reason="there is no etcd on PATH")
def test_the_alerts_about_control_planes_and_their_store(machine, tmp_path):
    members = machine.stack.enter_context(etcd.cluster(tmp_path / "etcd"))
    store = "etcd://" + ",".join(f"127.0.0.1:{each.port}" for each in members)
    machine.control("first", "--store", store)
    machine.monitor()
    machine.expect("RootCertificateExpires")
    assert machine.firing().isdisjoint(STORE_ALERTS)
    second = machine.control("second", "--store", store)
    machine.expect("ProxiesTrustAnotherRoot")
    second.kill()
    members[2].kill()
    machine.expect("ControlPlaneLost", "EtcdMemberDown")
    for each in members[:2]:
        each.kill()
    machine.expect("SourceFails")
