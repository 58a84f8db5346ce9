"""Run every step of the example in docs/install/consul.md with a real agent."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.builders.resources import authorization_policy
from tests.support.servers.consul import PROGRAM, ConsulAgent, needs_consul
from tests.support.system.http import fetch
from tests.support.system.pages import play, read_page, steps
from tests.support.system.ports import free_port
from tests.support.system.programs import NO_SERVERS, finished, running, running_control, until

pytestmark = pytest.mark.slow


@needs_consul
@pytest.mark.state("services of Consul and Nomad")
def test_the_page_works(environ: dict[str, str], tmp_path: Path) -> None:
    text = read_page("install/consul.md")
    told = steps(text.partition("\n## Example")[2].partition("\n## How Consul")[0], ("8081", "15101"))
    # The page's agent has Consul's own ports, which may be taken here, and would ask its makers for news.
    ports = {name: free_port() for name in ("http", "server", "serf_lan", "serf_wan")}
    ours = tmp_path / "ours.json"
    ours.write_text(json.dumps({"ports": {**ports, "dns": -1}, "disable_update_check": True}))
    wrapper = tmp_path / "bin" / "consul"
    wrapper.write_text(f'#!/bin/sh\nexec {PROGRAM} "$@" -config-file {ours}\n')
    wrapper.chmod(0o755)
    environ |= {"CONSUL_HTTP_ADDR": f"127.0.0.1:{ports['http']}", "CHECKPOINT_DISABLE": "1"}
    play(told, environ, tmp_path)


@needs_consul
@pytest.mark.undisturbed(reason="it ends without a reachable service")
def test_callers_do_not_bypass_a_stopped_sidecar(tmp_path: Path) -> None:
    outbound, application = free_port(), free_port()
    server = ("--upstream", f":{application}", "--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0", *NO_SERVERS)

    def reason() -> str:
        response = fetch(f"http://127.0.0.1:{outbound}/", host="hello.service.consul")
        return f"{response.status} {response.headers['x-meshd-reason']}"

    with ConsulAgent(tmp_path) as agent:
        agent.register("hello", application)
        with (
            running_control(tmp_path, "--registry", agent.url, config=authorization_policy("{}")) as control,
            running(
                tmp_path, "sidecar", "--service", "client", "--outbound", f"127.0.0.1:{outbound}", *NO_SERVERS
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
