"""The steps that `meshd init` prints, `meshd publish` after them, and HTTPS for local names."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.builders.pki import make_ca
from tests.support.system.browser import FLAGS
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.namespaces import alone_with
from tests.support.system.pages import needs_curl
from tests.support.system.programs import Program, environment, finished, run_command, running, until

pytestmark = [needs_curl, pytest.mark.slow, pytest.mark.undisturbed(reason="the quickstart disturbs the same programs")]

USER = "admin:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="


class Application(Handler):
    def do_GET(self) -> None:
        caller = self.headers.get("x-forwarded-client-cert", "plaintext").rpartition("/")[2]
        self.reply(200, f"{self.server.server_address[1]} {self.headers['host']}{self.path} {caller}".encode())


class Machine:
    """A machine with applications at ports 8080 and 4000."""

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self.home, self._stack = home, stack
        for port in (8080, 4000):
            stack.enter_context(ThreadedServer(Application, port=port))

    def start(self, command: str) -> Program:
        program = self._stack.enter_context(running(self.home, *shlex.split(command)[1:]))
        program.wait_for("INFO (serving|ready)")
        return program

    def run(self, command: str, code: int = 0) -> str:
        result, output = finished(self.home, *shlex.split(command)[1:])
        assert result == code, output
        return output

    def curl(self, arguments: str) -> str:
        return run_command(["curl", "-s", "--noproxy", "*", *shlex.split(arguments)], cwd=self.home).stdout

    def problems(self) -> list[str]:
        return [line["text"] for line in json.loads(self.run("meshd check -o json")) if line["state"] != "ok"]


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    with alone_with(), ExitStack() as stack:
        yield Machine(tmp_path, stack)


def printed_command(output: str, client: str) -> str:
    """From the output of `meshd publish`, or from a gateway's log."""
    found = re.search(rf"  {client}: +(.*)|INFO +(.*)  # {client}", output)
    return found[1] or found[2]


def test_from_init_to_more_sites(machine: Machine) -> None:
    *programs, curl = re.findall(r"^ +(meshd .*|curl http.*)", machine.run("meshd init"), re.MULTILINE)
    for command in (*programs, "meshd sidecar --service api --upstream :4000"):
        machine.start(command)
    until(lambda: machine.curl(curl.removeprefix("curl")) == "8080 127.0.0.1:8000/ istio-ingressgateway")
    assert machine.problems() == []

    routes = machine.home / "config/app.yaml"
    rule = "  - {match: [{uri: {prefix: /copy}}], route: [{destination: {host: api}}]}\n"
    routes.write_text(routes.read_text().replace("  http:\n", f"  http:\n{rule}"))
    until(lambda: machine.curl("127.0.0.1:8000/copy").startswith("4000 "))

    output = machine.run("meshd publish api localhost/api --strip-prefix --host-header localhost:4000")
    assert output.endswith("http://localhost:8000/api is published\n")
    assert machine.curl("localhost:8000/api/a?b") == "4000 localhost:4000/a?b istio-ingressgateway"
    assert machine.curl("localhost:8000/a").startswith("8080 ")

    output = machine.run("meshd publish app https://shop.localhost")
    assert output.endswith("https://shop.localhost:8443/ is published\n")
    trusting = printed_command(output, "curl").removeprefix("curl").replace("URL", "https://shop.localhost:8443/")
    assert machine.curl(trusting).startswith("8080 shop.localhost:8443/")
    assert machine.curl("https://shop.localhost:8443/") == ""
    assert Path(trusting.split()[1]).read_text() in machine.run("meshd cert local-ca")

    ca = make_ca()
    identity = ca.issue(dns=["own.localhost"], not_after=ca.certificate.not_valid_after_utc.timestamp())
    (machine.home / "own.pem").write_text(identity.key_pem + identity.chain_pem)
    (machine.home / "root.pem").write_text(ca.pem)
    machine.run("meshd publish api own.localhost --cert own.pem")
    assert machine.curl("--cacert root.pem https://own.localhost:8443/").startswith("4000 ")
    assert "missing.pem" in machine.run("meshd publish api b.localhost --cert missing.pem --force", 1)
    machine.run("meshd unpublish b.localhost")

    urls = ["http://localhost:8000/api", "https://own.localhost:8443/", "https://shop.localhost:8443/"]
    assert [row["url"] for row in json.loads(machine.run("meshd publish -o json"))] == urls
    assert not machine.curl("--fail 127.0.0.1:15006")

    machine.run(f"meshd publish app https://shop.localhost --password {USER}")
    assert machine.curl("127.0.0.1:8000") == "Unauthorized"
    assert machine.curl(f"{trusting} -u admin:secret").startswith("8080 ")
    assert machine.problems() == []
    assert "would make VirtualService default/app at */ public" in machine.run("meshd unpublish shop.localhost", 1)
    machine.run("meshd publish app https://shop.localhost --no-password --force")
    assert machine.curl("127.0.0.1:8000").startswith("8080 ")


def test_a_standalone_gateway_beside_the_control_plane(machine: Machine) -> None:
    machine.run("meshd init")
    for command in ("control --store ./config", "sidecar --upstream :8080", "gateway --config gw.yaml"):
        machine.start(f"meshd {command}")
    assert machine.curl("127.0.0.1:8000") == "8080 127.0.0.1:8000/ plaintext"
    assert machine.problems() == []
    assert "without --config" in machine.run("meshd publish app shop.test", 1)
    # No gateway has the port of this site.
    until(lambda: len(machine.problems()) == 1)


@pytest.mark.state("local CA")
def test_urls_have_the_ports_of_the_gateway(machine: Machine) -> None:
    (machine.home / "store").mkdir()
    control = machine.start("meshd control --store store")
    machine.start("meshd sidecar --service shop --upstream :4000")
    machine.start("meshd gateway --port 80=:9080 --port 443=:9443")
    output = machine.run(f"meshd publish shop https://shop.localhost --password {USER} --password-path /admin")
    assert output.endswith("https://shop.localhost:9443/ is published\n")
    for url, status in (("https://shop.localhost:9443/admin", "401"), ("http://shop.localhost:9080/admin", "308")):
        answer = machine.curl(f"-k -o /dev/null -w '%{{http_code}} %{{redirect_url}}' {url}").split()
        explained = json.loads(finished(machine.home, "explain", url, "-o", "json")[1])
        assert answer[0] == status
        assert answer == f"{explained['status']} {explained.get('location') or ''}".split()
    assert answer[1] == "https://shop.localhost:9443/admin"

    root = machine.run("meshd cert local-ca")
    (machine.home / "root.pem").write_text(root)
    control.stop()
    machine.start("meshd control --store store")
    until(lambda: machine.run("meshd status").count("SYNCED") == 2)
    assert machine.run("meshd cert local-ca") == root
    assert machine.curl("--cacert root.pem https://shop.localhost:9443/").startswith("4000 ")


def test_a_browser_trusts_a_standalone_gateway(machine: Machine) -> None:
    command = "meshd gateway --publish https://shop.localhost=:4000 --port 443=:8443"
    gateway = machine.start(command)
    url = gateway.wait_for(r"ready .* sites=(\S+)")[1]
    trust = printed_command(gateway.text, "Chromium")
    assert "WARNING" not in gateway.text
    gateway.stop()
    assert "BEGIN CERTIFICATE" in machine.run("meshd cert local-ca")
    machine.start(command)
    assert machine.curl(printed_command(gateway.text, "curl").removeprefix("curl").replace("URL", url)).startswith(
        "4000"
    )
    browser = shutil.which("chromium")
    if browser is None or shutil.which("certutil") is None:
        pytest.skip("there is no chromium or no certutil on PATH")

    def page() -> str:
        flags = ("--headless", "--no-sandbox", "--no-proxy-server", *FLAGS, "--dump-dom")
        return run_command([browser, *flags, url], env=environment(machine.home)).stdout

    assert "4000 shop.localhost" not in page()
    assert run_command(trust, shell=True, env=environment(machine.home)).returncode == 0
    assert "4000 shop.localhost:8443/" in page()
