"""Run every step of the example in docs/install/consul.md with a real agent."""

from __future__ import annotations

import json
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.servers.consul import PROGRAM, ConsulAgent, needs_consul
from tests.support.system.pages import play, read_page, steps
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE, finished, running, until

pytestmark = pytest.mark.slow


@needs_consul
def test_the_page_works(place: dict[str, str], tmp_path: Path) -> None:
    text = read_page("install/consul.md")
    told = steps(text.partition("\n## Example")[2].partition("\n## How Consul")[0], ("8081", "15101"))
    # The page's agent has Consul's own ports, which may be taken here, and would ask its makers for news.
    ports = {name: free_port() for name in ("http", "server", "serf_lan", "serf_wan")}
    ours = tmp_path / "ours.json"
    ours.write_text(json.dumps({"ports": {**ports, "dns": -1}, "disable_update_check": True}))
    wrapper = tmp_path / "bin" / "consul"
    wrapper.write_text(f'#!/bin/sh\nexec {PROGRAM} "$@" -config-file {ours}\n')
    wrapper.chmod(0o755)
    place |= {"CONSUL_HTTP_ADDR": f"127.0.0.1:{ports['http']}", "CHECKPOINT_DISABLE": "1"}
    play(told, place, tmp_path)


@needs_consul
def test_callers_do_not_bypass_a_stopped_sidecar(tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "store/nobody.yaml").write_text(
        "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: nobody}, spec: {}}"
    )
    outbound, application = free_port(), free_port()
    quiet = ("--admin", "off", "--health", "off", "--stats", "off")
    server = ("--upstream", f":{application}", "--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0", *quiet)

    def reason() -> str:
        connection = HTTPConnection("127.0.0.1", outbound, timeout=PATIENCE)
        with closing(connection):
            connection.request("GET", "/", headers={"host": "hello.service.consul"})
            response = connection.getresponse()
            return f"{response.status} {response.getheader('x-meshd-reason')}"

    with ConsulAgent(tmp_path) as agent:
        agent.register("hello", application)
        places = ("--listen", "127.0.0.1:0", "--console", "off")
        with (
            running(tmp_path, "control", "--store", "store", "--registry", agent.url, *places) as control,
            running(
                tmp_path, "sidecar", "--service", "client", "--outbound", f"127.0.0.1:{outbound}", *quiet
            ) as client,
        ):
            with running(tmp_path, "sidecar", "--service", "hello", *server) as sidecar:
                sidecar.wait_for("INFO ready")
                client.wait_for("INFO ready")
                until(lambda: reason().startswith("403"))
                assert sidecar.stop() == 0
            control.wait_for("MD0092 ServiceEntry default/hello.service.consul")
            until(lambda: "its sidecar is not running" in reason())
            assert finished(tmp_path, "forget", "hello.service.consul")[0] == 0
            # The caller connects to the port of the application again, where nothing listens in this test.
            until(lambda: f"127.0.0.1:{application}" in reason())
