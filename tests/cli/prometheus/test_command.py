"""``meshd prometheus`` with a real Prometheus and Alertmanager, while proxies come and go."""

from __future__ import annotations

import json
import os
import shutil
from contextlib import ExitStack

import pytest
import yaml

from meshd.cli.prometheus import command, setup
from meshd.errors import StartError
from meshd.net.address import Address
from tests.support.servers.alerts import without_delays
from tests.support.servers.prometheus import Prometheus, needs_prometheus, start_prometheus
from tests.support.system.http import Handler, ThreadedServer, fetch, get
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    FREE_PORTS,
    ServerProcess,
    finished,
    running_control,
    running_forked,
    until,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

ALERTMANAGER = shutil.which("prometheus-alertmanager") or shutil.which("alertmanager")
SERVERS = ("--admin", "off", "--health", "127.0.0.1:0", "--stats", "127.0.0.1:0", "--drain-timeout", "0")
ORDERS = b'# TYPE orders counter\norders_total{service="cart",job="other"} 7 # {trace_id="4bf92f3577b34da6"} 1\n# EOF\n'


class Application(Handler):
    """It redirects, as FastAPI does with a mounted metrics application. It also receives notifications."""

    def do_GET(self) -> None:
        if self.path == "/metrics":
            self.reply(307, headers=[("location", f"http://{self.headers['host']}/metrics/")])
        else:
            self.reply(200, ORDERS, [("content-type", "application/openmetrics-text; version=1.0.0")])

    def do_POST(self) -> None:
        for alert in json.loads(self.read_body())["alerts"]:
            self.server.alerts.add((alert["status"], alert["annotations"]["summary"]))
        self.reply(200)


def start_alertmanager(folder, receiver: int, port: int) -> ServerProcess:
    folder.mkdir()
    route = {"receiver": "team", "group_by": ["..."], "group_wait": "0s", "group_interval": "1s"}
    receivers = [{"name": "team", "webhook_configs": [{"url": f"http://127.0.0.1:{receiver}/"}]}]
    (folder / "config.yml").write_text(json.dumps({"route": route, "receivers": receivers}))
    flags = ["--config.file=config.yml", "--storage.path=data", "--cluster.listen-address="]
    words = [ALERTMANAGER, *flags, f"--web.listen-address=127.0.0.1:{port}"]
    return ServerProcess(words, folder / "log", lambda: fetch(f"http://127.0.0.1:{port}/-/ready").status == 200)


def shorten_times(folder, alertmanager: int) -> None:
    config = yaml.safe_load((folder / "prometheus.yml").read_text())
    config["global"] = {"scrape_interval": "2s", "evaluation_interval": "500ms"}
    config["scrape_configs"][0]["http_sd_configs"][0]["refresh_interval"] = "500ms"
    config["alerting"]["alertmanagers"][0]["static_configs"][0]["targets"] = [f"127.0.0.1:{alertmanager}"]
    (folder / "prometheus.yml").write_text(json.dumps(config))
    rules = folder / "meshd-alerts.yaml"
    rules.write_text(without_delays(rules.read_text()))


def targets(prometheus: Prometheus) -> dict[str, str]:
    """The health of each target."""
    active = json.loads(get(f"{prometheus.url}/api/v1/targets?state=active"))["data"]["activeTargets"]
    names = ("job", "namespace", "service", "version")
    return {"/".join(each["labels"].get(name, "") for name in names): each["health"] for each in active}


@needs_prometheus
@pytest.mark.skipif(ALERTMANAGER is None, reason="there is no prometheus-alertmanager on PATH")
def test_prometheus_follows_the_proxies_and_alerts_name_their_services(tmp_path):
    with ExitStack() as stack:
        application = stack.enter_context(ThreadedServer(Application))
        application.alerts, port, alertmanager = set(), application.server_port, free_port()
        stack.enter_context(running_control(tmp_path, "--private-console"))

        def start(*flags):
            return stack.enter_context(running_forked(tmp_path, *flags, *SERVERS))

        def sidecar(service, *flags):
            return start("sidecar", "--service", service, "--upstream", f":{port}", *FREE_PORTS, *flags)

        shop, cart = sidecar("shop", "--version", "v1", "--app-metrics", f"{port}/metrics"), sidecar("cart")
        start("gateway", "--workers", "1")
        code, text = finished(tmp_path, "prometheus", "monitoring")
        assert code == 0, text
        shorten_times(tmp_path / "monitoring", alertmanager)
        stack.enter_context(start_alertmanager(tmp_path / "alertmanager", port, alertmanager))
        prometheus = stack.enter_context(start_prometheus(tmp_path / "monitoring"))
        expected = {
            "meshd-control/meshd-system/meshd-control/": "up",
            "meshd/istio-system/istio-ingressgateway/": "up",
            "meshd/default/shop/v1": "up",
            "meshd/default/cart/": "up",
        }
        until(lambda: targets(prometheus) == expected)
        until(lambda: prometheus.by("orders_total", "job", "service") == {("meshd", "shop"): 7})
        until(lambda: prometheus.ask('meshd_build_info{service="shop", version!="v1", exported_version=""}'))

        start("sidecar", "--namespace", "jobs", "--service", "report", "--outbound", "127.0.0.1:0")
        assert cart.stop() == 0
        shop.kill()
        del expected["meshd/default/cart/"]
        expected |= {"meshd/default/shop/v1": "down", "meshd/jobs/report/": "up"}
        until(lambda: targets(prometheus) == expected)
        gone = "cart.default.svc.cluster.local has no instance; start one, or run `meshd forget`"
        until(lambda: application.alerts >= {("firing", "A proxy of shop does not respond"), ("firing", gone)})


def test_each_directory_gets_one_credential(tmp_path):
    def run(*flags):
        return finished(tmp_path, "prometheus", "monitoring", *flags)

    credential = tmp_path / "monitoring/meshd-credential"
    assert run()[0] == 69
    with running_control(tmp_path / "other", "--private-console") as other:
        console = other.wait_for(r"console=http://(\S+)")[1]
        # This console trusts the command, but not the user of Prometheus.
        with running_control(tmp_path):
            assert "--credential-file" in run("--console", console)[1]
            assert not credential.exists()
            assert "the control plane lists 1 target\n" in run()[1]
            first = credential.read_text()
            assert "created the viewer prometheus-2" in finished(tmp_path, "prometheus", "second")[1]
            assert (run()[0], credential.read_text()) == (0, first)
            assert "no longer works" in finished(tmp_path, "operator", "add", "prometheus")[1]
        (tmp_path / "file").write_text(
            finished(tmp_path / "other", "operator", "add", "prometheus", "--ttl", "3650d")[1].split()[-1]
        )
        assert run("--console", console, "--credential-file", "file")[0] == 0
        assert credential.read_text() == (tmp_path / "file").read_text()


def test_root_reloads_the_unit_of_the_package(tmp_path, monkeypatch, capsys):
    systemctl, directory = tmp_path / "systemctl", tmp_path / "prometheus"
    systemctl.write_text(f'#!/bin/sh\necho "$@" > {tmp_path}/called\n')
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(command, "SYSTEM_DIRECTORY", directory)
    monkeypatch.setattr(setup, "SYSTEMD_MARKER", tmp_path)
    monkeypatch.setattr(setup, "find_access", lambda *_: setup.Access(Address("127.0.0.1", 15014), "", 1))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(StartError, match="install Prometheus first"):
        command.prometheus(directory)
    directory.mkdir()
    command.prometheus(directory)
    assert (tmp_path / "called").read_text() == "reload-or-restart prometheus.service\n"
    assert "reloaded Prometheus" in capsys.readouterr().err


class Targets(Handler):
    """The service discovery, and the pages of a control plane and of two proxies."""

    def do_GET(self) -> None:
        if self.path == "/debug/prometheus":
            labels = [{"job": "meshd-control", "service": "meshd-control"}, {"service": "shop", "version": "v1"}]
            labels.append({"service": "moved", "__metrics_path__": "/moved"})
            groups = [{"targets": [self.headers["host"]], "labels": each} for each in labels]
            self.reply(200, json.dumps(groups).encode(), [("content-type", "application/json")])
        elif self.path == "/moved":
            self.reply(307, headers=[("location", "/metrics")])
        else:
            self.reply(200, b'info{service="cart",version="1.0"} 1\n', [("content-type", "text/plain")])


@needs_prometheus
def test_only_a_control_plane_names_other_services_and_no_target_redirects(tmp_path):
    (tmp_path / "prometheus.yml").write_text("global: {scrape_interval: 2s}\n")
    with ThreadedServer(Targets) as server:
        setup.write_files(tmp_path, setup.Access(Address("127.0.0.1", server.server_port), "", 3))
        with start_prometheus(tmp_path) as prometheus:
            until(lambda: prometheus.by("up == bool 0", "service") == {("moved",): 1})
            expected = {("meshd-control", "cart", "1.0"): 1, ("meshd", "shop", "1.0"): 1}
            until(lambda: prometheus.by("info", "job", "service", "version") == expected)
