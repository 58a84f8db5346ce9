"""The README's commands, and then the next steps that `meshd init` prints."""

from __future__ import annotations

import re

import pytest

from tests.support.system.pages import Terminal, needs_curl, read_page, run, stop
from tests.support.system.paths import ROOT
from tests.support.system.ports import free_port
from tests.support.system.programs import run_command

APPLICATION = """
import sys
from wsgiref.simple_server import make_server

def respond(request, start):
    start("200 OK", [])
    return [request.get("HTTP_X_FORWARDED_CLIENT_CERT", "plaintext").rpartition("URI=")[2].encode()]

make_server("127.0.0.1", int(sys.argv[1]), respond).serve_forever()
"""


def commands_in(text):
    return re.findall(r"^ *((?:meshd|curl http)[^#\n]*?) *(?:#.*)?$", text, re.MULTILINE)


@needs_curl
@pytest.mark.slow
@pytest.mark.undisturbed(reason="it restarts its proxies itself, and the quickstart disturbs the same programs")
def test_from_init_to_strict_mutual_tls(environ, tmp_path):
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    init, *first = commands_in(re.search(r"^meshd init.*?```", readme, re.MULTILINE | re.DOTALL)[0])
    printed = commands_in(run_command(init, shell=True, cwd=tmp_path, env=environ).stdout)
    assert printed[:4] == first
    assert [init, *printed] == commands_in(read_page("start/first-configuration.md"))

    ports = {each: str(free_port()) for each in ("8000", "8080", "15006")}

    def with_free_ports(text):
        return re.sub("|".join(ports), lambda match: ports[match[0]], text)

    for file in (tmp_path / "gw.yaml", *(tmp_path / "config").iterdir()):
        file.write_text(with_free_ports(file.read_text()))
    (tmp_path / "application.py").write_text(APPLICATION)
    environ["MESHD_SIDECAR_INBOUND"] = f"127.0.0.1:{ports['15006']}"
    control, sidecar, gateway, curl, *with_mtls = map(with_free_ports, printed)
    processes = []

    def start(*commands):
        processes.extend(Terminal(each, environ, tmp_path, tmp_path / "log").process for each in commands)

    try:
        start(f"python3 application.py {ports['8080']}", control)
        run("meshd status", None, environ, tmp_path)
        start(sidecar, gateway)
        run(curl, "plaintext", environ, tmp_path)
        assert set(stop(processes[2:]).values()) == {0}

        start(*with_mtls)
        identity = "spiffe://cluster.local/ns/istio-system/sa/istio-ingressgateway"
        run(curl, identity, environ, tmp_path)
        direct = f"curl http://127.0.0.1:{ports['15006']}/"
        run(direct, "plaintext", environ, tmp_path)
        policy = tmp_path / "config/mtls.yaml"
        policy.write_text(policy.read_text().replace("mode: PERMISSIVE", "mode: STRICT"))
        run(f"! {direct} --fail", "", environ, tmp_path)
        run(curl, identity, environ, tmp_path)
    finally:
        print((tmp_path / "log").read_text())  # noqa: T201 - pytest shows it when the test fails
        stop([each for each in processes if each.poll() is None])
