"""The first commands of docs/gateway/publish.md, with Pebble as the CA, and an order that is retried."""

from __future__ import annotations

import http.client
import json
import re
import shlex
import socket
import ssl
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.support.fakes.acme import HOST
from tests.support.servers.acme import AUTHORITY, home, pebble
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.machines import expect_green
from tests.support.system.namespaces import PATH
from tests.support.system.pages import read_page, split_commands
from tests.support.system.paths import EXAMPLES
from tests.support.system.programs import (
    PATIENCE,
    QUIET,
    environment,
    finished,
    logged_warnings,
    output_of,
    run_command,
    running,
    until,
)

__all__ = ["home"]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.undisturbed(reason="test_dns_challenge.py disturbs a mesh with automatic certificates"),
]

PEBBLE = ("--acme-directory", f"https://localhost:{AUTHORITY}/dir", "--acme-ca-file", "roots.pem")
BLOG, BLOG_ADDRESS = "blog.example.com", "10.9.9.9"
"""The CA cannot reach this host until the machine gets its address."""
USER = "admin:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="


class Application(Handler):
    def do_GET(self) -> None:
        self.reply(200, b"shop")


@pytest.fixture
def authority(home: Path) -> Iterator[None]:
    with (home / "hosts").open("a") as hosts:
        hosts.write(f"{BLOG_ADDRESS} {BLOG}\n")
    with pebble(home):
        yield


def make_blog_reachable() -> None:
    output_of(["ip", "addr", "add", f"{BLOG_ADDRESS}/32", "dev", "lo"], env={"PATH": PATH})


def status(path: str, host: str = HOST, port: int = 443, **headers: str) -> int:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        if port == 443:
            plain = socket.create_connection(("127.0.0.1", port), PATIENCE)
            connection.sock = ssl._create_unverified_context().wrap_socket(plain, server_hostname=host)
        connection.request("GET", path, headers={"host": host, **headers})
        with connection.getresponse() as response:
            return response.status


def arguments_of(unit: str, settings: list[str]) -> list[str]:
    """What systemd would start, with flags for the variables, and with directories of the test."""
    name, _, instance = unit.removesuffix(".service").partition("@")
    text = (EXAMPLES / "systemd" / f"{name}{'@' * bool(instance)}.service").read_text()
    words = re.findall(r"^ExecStart=\S+ (.*)", text, re.MULTILINE)[0].replace("/etc/meshd/", "").split()
    file = f"/{unit.removeprefix('meshd-').replace('@', '-')}.env"
    command = next((each for each in settings if file in each), "")
    variables = re.findall(r"MESHD_[A-Z]+_(\w+)=(\S+)", command)
    flags = [f"--{flag.lower().replace('_', '-')}={value}" for flag, value in variables]
    return [*words, *flags, *([f"--service={instance}"] if instance else ()), *(PEBBLE if "control" in words else ())]


@pytest.mark.usefixtures("authority")
def test_from_an_empty_server(home: Path) -> None:
    block = re.findall(r"```sh example\n(.*?)```", read_page("gateway/publish.md"), re.DOTALL)[0]
    _install, *settings, start, publish = commands = split_commands(block)
    assert len(commands) == 5
    for directory in ("store", "gateway"):
        (home / directory).mkdir()
    with ExitStack() as stack:
        stack.enter_context(ThreadedServer(Application, port=8080))
        programs = []
        # The gateway binds its ports itself, because this test has no systemd.
        for unit in (each for each in start.partition("--now")[2].split() if not each.endswith(".socket")):
            programs.append(stack.enter_context(running(home, *arguments_of(unit, settings))))
            programs[-1].wait_for("INFO (serving|ready)")
        command = [sys.executable, "-m", *shlex.split(publish)[1:]]
        done = run_command(command, input="secret\n", env=environment(home), cwd=home)
        assert (done.returncode, done.stderr.splitlines()[-1]) == (0, f"meshd: https://{HOST}/ is published"), done
        assert [status("/"), status("/admin"), status("/admin/users"), status("/", port=80)] == [200, 401, 401, 308]
        assert status("/admin", authorization="Basic YWRtaW46c2VjcmV0") == 200
        expect_green(home)
        assert [line for each in programs for line in logged_warnings(each.text)] == []

        code, output = finished(home, "publish", "shop", BLOG)
        assert (code, "cannot connect to this gateway" in output, "cert retry" in output) == (1, True, True), output
        make_blog_reachable()
        code, output = finished(home, "cert", "retry", BLOG)
        assert code == 0, output
        assert until(lambda: status("/", BLOG), ignoring=OSError) == 200
        assert status("/admin", BLOG) == 401
        assert finished(home, "unpublish", BLOG)[0] == 0
        until(lambda: status("/", BLOG, 80) == 404)
        assert status("/admin") == 401

        code, output = finished(home, "check", "-o", "json")
        assert (code, [line for line in json.loads(output) if line["state"] != "ok"]) == (0, [])


@pytest.mark.long
@pytest.mark.usefixtures("authority")
def test_a_standalone_gateway_retries_an_order(home: Path) -> None:
    flags = ("--publish", f"{BLOG}=:8080", "--acme", "you@example.com", *PEBBLE, *QUIET, "--admin", "127.0.0.1:15000")
    with running(home, "gateway", *flags) as gateway:
        until(lambda: gateway.text.count("no new certificate") == 2)
        assert finished(home, "cert", "retry")[0] == 1
        make_blog_reachable()
        code, output = finished(home, "cert", "retry", BLOG, "--gateway", "127.0.0.1:15000")
        assert code == 0, output


def test_a_redirect_from_www_begins_and_ends(home: Path) -> None:
    def has_redirect(*arguments: str) -> bool:
        code, output = finished(home, *arguments)
        assert code == 0, output
        return any(f"www.{HOST}" in each.read_text() for each in home.glob("store/**/*.yaml"))

    (home / "store").mkdir()
    (home / "store/shop.yaml").write_text(
        "{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {ports: [{name: http, port: 80}]}}"
    )
    publish = ("publish", "shop", f"http://{HOST}", "--no-wait")
    with running(home, "control", "--store", "store") as control:
        control.wait_for("INFO serving")
        assert has_redirect(*publish, "--redirect-www")
        assert has_redirect(*publish, "--no-redirect-www", "--dry-run")
        assert not has_redirect(*publish, "--no-redirect-www")
    flags = ("--publish", f"{HOST}=:8080", "--redirect-www", "--print-yaml")
    assert f"authority: {HOST}" in finished(home, "gateway", *flags)[1]


def test_what_is_missing(home: Path) -> None:
    (home / "store").mkdir()
    (home / "mesh.yaml").write_text("rootNamespace: root")
    with running(home, "control", "--store", "store", "--mesh-config", "mesh.yaml") as control:
        control.wait_for("INFO serving")
        with running(home, "sidecar", "--service", "shop", "--upstream", ":8080") as sidecar:
            sidecar.wait_for("INFO configuration applied")
            code, output = finished(home, "publish", "shop", f"http://{HOST}", "--dry-run", "--password", USER)
            assert re.search(r"kind: Password\s+metadata:\s+name: \S+\s+namespace: root", output), output
            assert (code, "kind: VirtualService" in output, list(home.glob("store/**/*.yaml"))) == (0, True, []), output
            code, output = finished(home, "publish", "shop", HOST)
            assert (code, "--acme" in output, "no gateway" in output) == (1, True, True), output
