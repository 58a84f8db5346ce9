"""Projects of one server do not take each other's hosts, names and addresses.

The tests run in order, and share one mesh under STRICT with the project ``shop``.
"""

from __future__ import annotations

import json
from contextlib import contextmanager

import pytest

from tests.support.builders.scopes import HASH
from tests.support.servers.docker import IMAGE, reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.pages import example

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]

CHECK = "docker exec meshd-mesh-1 meshd check"
REPORT = f"sleep 2; {CHECK} || true"
HOST, OUTSIDE = "meshd.dev/host", {"sidecar.istio.io/inject": "false"}


def server(text, labels=None, **settings):
    command = ["sh", "-c", f"echo {text} >/tmp/index.html; exec httpd -f -h /tmp"]
    return {"image": "busybox:local", "init": True, "command": command, "labels": labels or {}, **settings}


def compose(name, command):
    return f"(cd {name}; docker compose {command})"


def visit(url):
    return f"curl --silent --max-time 30 --write-out '%{{http_code}}\\n' http://{url}"


def call(container, host):
    return f"docker exec {container} timeout 20 wget -qO- http://{host}/"


@contextmanager
def project(engine, name, services, **others):
    engine.run(f"mkdir {name}; cat >{name}/compose.yaml", json.dumps({"services": services, **others}))
    override = engine.run(compose(name, f"config | docker run -i --rm {IMAGE} compose"))
    engine.run(f"cat >{name}/compose.override.yaml; {compose(name, 'up --detach')}", override)
    try:
        yield
    finally:
        engine.run(compose(name, "--profile '*' down"))


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with started(tmp_path_factory.mktemp("names"), RELEASE) as running:
        strict = example("install/compose.md", "PeerAuthentication")
        running.run("umask 022; rm .env; mv deploy meshd; mv mesh meshd; cat >meshd/mesh/strict.yaml", strict)
        running.run(compose("meshd", "up --detach --wait"))
        nas = server("device", OUTSIDE, networks={"default": {"aliases": ["nas.lan"]}})
        web = server("live", {HOST: "shop.localhost"}, healthcheck={"test": "true", "interval": "1h"})
        with project(running, "shop", {"web": web, "device": nas}):
            running.until(visit("shop.localhost"), "live")
            yield running


def test_a_copy_gets_no_visitor_during_any_restart(engine):
    restarts = [("shop", "restart web"), ("shop", "up --detach --force-recreate web"), ("shop", "stop web")]
    restarts += [("meshd", "restart"), ("meshd", "up --detach --wait"), ("shop", "down"), ("shop", "up --detach")]
    with project(engine, "shop-test", {"web": server("copy", {HOST: "shop.localhost,copy.localhost"})}):
        engine.until(visit("copy.localhost"), "copy")
        visits = f"while true; do {visit('shop.localhost')} || true; sleep 0.2; done >>visits 2>&1"
        for name, command in restarts:
            engine.run(f"{visits} & {compose(name, command)}; sleep 3")
        engine.until(visit("shop.localhost"), "live")
        responses = engine.run("cat visits").split()
        assert {"live", "copy", "404"}.intersection(responses) == {"live"}
        assert responses.count("live") > 1
        engine.until(REPORT, r"web\.shop\.\S+ gets the requests, and not web\.shop-test")


def test_only_a_faulty_label_is_refused(engine):
    with project(engine, "wiki", {"web": server("wiki", {HOST: "wiki.localhost,https://wiki.localhost/index.html"})}):
        engine.until(visit("wiki.localhost"), "wiki")
        assert engine.run(f"{visit('wiki.localhost/index.html')}; {visit('shop.localhost')}").split()[:2] == [
            "404",
            "live",
        ]
        engine.until(REPORT, "index.html of web.wiki.* write the same scheme")


def test_a_label_sets_a_password(engine):
    labels = {HOST: "staff.localhost", "meshd.dev/password": f"/index.html ann:{HASH}"}
    with project(engine, "staff", {"web": server("private", labels)}):
        engine.until(visit("ann:secret@staff.localhost/index.html"), "private")
        assert "401" in engine.run(visit("staff.localhost//index.html"))
        assert "live" in engine.run(visit("shop.localhost/index.html"))


def test_a_directory_neither_joins_another_project_nor_hides_a_host(engine):
    with project(engine, "lan", {"nas": server("other", {HOST: "lan.localhost", "meshd.dev/ports": "80/http"})}):
        engine.until(visit("lan.localhost"), "other")
        assert engine.run(call("shop-web-1", "nas.lan")).strip() == "device"
    with project(engine, "shop_", {"web": server("twin")}):
        engine.run(f"{compose('shop', 'up --detach --force-recreate web')}; docker restart meshd-mesh-agent-1")
        engine.until(REPORT, "project shop_ would share the namespace shop with the project shop")
        engine.until(visit("shop.localhost"), "live")
        assert engine.run(call("shop-web-1", "nas.lan")).strip() == "device"


def test_the_gateway_leaves_fixed_addresses_and_an_outsider_keeps_its_calls(engine):
    def at(number):
        return {"default": {"ipv4_address": f"10.77.8.{number}"}}

    late = server("late", OUTSIDE, networks=at(3), profiles=["late"], depends_on=["web"])
    services = {"web": server("fixed", {HOST: "fixed.localhost"}, networks=at(2)), "late": late}
    services["vpn"] = server("vpn", OUTSIDE, networks=at(233), depends_on=["web"])
    with project(engine, "fixed", services, networks={"default": {"ipam": {"config": [{"subnet": "10.77.8.0/24"}]}}}):
        engine.until(visit("fixed.localhost"), "fixed")
        engine.run(compose("fixed", "up --detach late"))
        assert engine.run(call("fixed-vpn-1", "web")).strip() == "fixed"
        engine.run("docker create --name same --network fixed_default --ip 10.77.8.234 busybox:local true")
        engine.until("docker start same")
        engine.until(visit("fixed.localhost"), "fixed")


def test_removed_projects_and_a_pending_health_check_leave_no_warning(engine):
    engine.until(f"sleep 2; {CHECK} --failure-threshold Warning")


def test_check_names_the_ports_of_dropped_udp(engine):
    for sender, receiver in (("web", "device 161"), ("device", "web 514")):
        engine.attempt(f"docker exec shop-{sender}-1 timeout 2 tftp -g -r x -l /tmp/x {receiver}")
    engine.until(REPORT, r"add 161/udp to its label \S+Outbound\S+ and add 514/udp to its label \S+Inbound")
