"""After the commands of a guide, another user and another machine get only what is meant for them.

The commands come from the pages, the ports from the kernel, and the paths from the admin interface and the manual.
"""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from typing import NamedTuple

import attrs
import pytest

from tests.support.builders.pki import make_ca
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.pages import STEP, install_programs, read_page, split_commands, start, stop
from tests.support.system.paths import ROOT
from tests.support.system.programs import Waiting, environment, needs_linux, run_command, until
from tests.support.system.strangers import (
    PRIVATE,
    PUBLIC,
    USER,
    Stranger,
    machine_with_strangers,
    open_unix_sockets,
    tcp_listeners,
    udp_listeners,
)

pytestmark = [needs_linux, pytest.mark.slow]

OWNER = Stranger("root", "127.0.0.1", user=0)
EVERYONE = {USER, PRIVATE, PUBLIC}
APPLICATION, PROTECTED = "the application", "a page behind a password"
IDENTITY, LOOPBACK_TRUST = "the identity of a sidecar", "the trust that an application has in loopback"
FOREIGN_PAGE = "the page of another site in the owner's browser"
INTENDED = {
    "readiness": EVERYONE,
    "the list of paths": EVERYONE,
    "public keys": EVERYONE,
    "metrics": {USER, PRIVATE},
    "the files of the console": {USER},
    # A local process can also call the application's own port.
    APPLICATION: {USER},
    PROTECTED: {USER},
    LOOPBACK_TRUST: {USER},
}
"""Who may get what. At the port of a guide's site, ``Guide.visitors`` get the application, and nobody a protected page."""
CONTENTS = {
    "readiness": ("/ready", "/healthz/ready", "/healthz/application"),
    "the list of paths": ("/help",),
    "public keys": ("/v1/bundle", "/v1/spiffe-bundle", "/v1/jwks"),
    "metrics": ("/stats", "/stats/prometheus", "/metrics", "/debug/prometheus"),
}
"""Every other path that responds is a finding."""


class Site(NamedTuple):
    port: int
    host: str
    visitors: set[str]


@attrs.frozen
class Guide:
    sections: tuple[str, ...]
    """The first block with commands after each ``PAGE#HEADING``; with a ``+`` at the end, all blocks of the section."""
    site: Site | None = None
    protected: str = ""
    """A path that needs a password."""
    then: str = ""
    """A command that the page describes in words."""
    variables: Mapping[str, str] = {}
    callers: frozenset[str] = frozenset()
    """Further strangers for whom ``then`` opens the application."""


INIT = ("install/by-hand.md#Your first configuration+",)
INIT_SITE = Site(8000, "127.0.0.1:8000", EVERYONE)
QUICKSTART = ("start/quickstart.md#1. Write two services+", "start/quickstart.md#2. Start the mesh")
UP_SITE = Site(15080, "web.localhost", {USER})
SYSTEMD = ("install/systemd.md#Start the control plane and a sidecar",)
DATABASE = Guide(
    (*SYSTEMD, "traffic/databases.md#Connect to PostgreSQL+"),
    then="echo '{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: open},"
    " spec: {mtls: {mode: PERMISSIVE}}}' > open.yaml && meshd apply --wait -f open.yaml",
    callers=frozenset({PRIVATE, PUBLIC}),
)
ESSENTIAL = {
    "database": DATABASE,
    "quickstart": Guide(QUICKSTART, UP_SITE),
    "two-services": Guide(("install/by-hand.md#Start a mesh with two services+",)),
    "https-site": Guide(("start/https-site.md#1. Start the gateway",), Site(443, "example.com", EVERYONE)),
    "publish": Guide(("gateway/publish.md#From an empty server",), Site(443, "shop.example.com", EVERYONE), "/admin"),
    "protect": Guide(
        (*INIT, "gateway/protect.md#Ask for a password+"),
        INIT_SITE,
        "/account",
        "meshd apply --wait -f mesh/login.yaml",
    ),
}
OTHERS = {
    "bind": Guide((*SYSTEMD, "start/connect-your-app.md#Applications without a proxy setting"), then="meshd wait"),
    "init": Guide(INIT, INIT_SITE),
    "procfile": Guide((QUICKSTART[0], "start/procfile.md#Local development"), UP_SITE),
    "https-site-at-boot": Guide(("start/https-site.md#2. Start the gateway",), Site(443, "example.com", EVERYONE)),
    "several-apps": Guide(
        (*SYSTEMD, "install/several-apps.md#Several applications", "install/several-apps.md#A second instance")
    ),
    "connect-your-app": Guide(("start/connect-your-app.md#Start a sidecar",)),
    "local-https": Guide(
        ("gateway/publish.md#From an empty server", "gateway/local-https.md#HTTPS for localhost"),
        Site(443, "shop.localhost", {USER}),
    ),
    "tunnels": attrs.evolve(ESSENTIAL["protect"], variables={"MESHD_GATEWAY_TUNNELS": "15009"}),
    "demo": Guide(("troubleshoot/slow-requests.md#",)),
    **{
        f"{flag.lower()}-{name}": attrs.evolve(
            ESSENTIAL[name], variables={f"MESHD_{role}_{flag}": value for role in ("SIDECAR", "GATEWAY")}
        )
        for flag, value in (("WORKERS", "2"), ("ENVOY", "envoy"))
        for name in ("protect", "database")
    },
}
APPLICATION_PORTS = (3000, 4000, 5432, 8080, 8081, 8082)
"""The guides expect applications at these ports, unless they start one themselves."""
GREETING = re.compile(rb"Hello|<title>[^<]*Book")
"""Only the applications send this."""
SERVERS = re.compile(r"meshd (control|sidecar|gateway|run|up|demo)\b")
READY = re.compile(r"INFO (serving|ready)|web is at http|  map +http")


class Application(Handler):
    @property
    def error_message_format(self) -> str:
        """The response to other protocols."""
        return f"Hello {self.client_address[0]}"

    def do_GET(self) -> None:
        self.reply(200, b"Hello")


class Database(Application):
    timeout = 0.2
    """It also gets the ClientHello of each stranger, in which it would wait for the end of a line."""


class Reader:
    """Follows a guide on a machine without systemd and without a public CA."""

    def __init__(self, home: Path, variables: Mapping[str, str]) -> None:
        self.home = home
        programs = install_programs(home, f'#!/bin/sh\nexec {sys.executable} -m meshd "$@"\n')
        inherited = {name: value for name, value in environment(home).items() if not name.lower().endswith("_proxy")}
        self.environment = inherited | {"PATH": f"{programs}:{inherited['PATH']}", "PYTHONPATH": str(ROOT), **variables}
        self.running: list[subprocess.Popen[bytes]] = []
        for directory in ("etc/store", "etc/gateway", "mesh"):
            (home / directory).mkdir(parents=True)
        certificate = make_ca().issue(dns=["example.com", "*.example.com"])
        (home / "site.crt").write_text(certificate.chain_pem)
        (home / "site.key").write_text(certificate.key_pem)

    def follow(self, steps: list[re.Match[str]]) -> None:
        for step in steps:
            if step["file"]:
                (self.home / step["file"]).write_text(step["text"])
            elif step["kind"].startswith("sh"):
                for command in split_commands(step["text"].replace("<<END", "<<'END'")):
                    self.run(command)

    def run(self, command: str) -> None:
        command = command.replace("sudo ", "").replace("/etc/meshd/", f"{self.home}/etc/")
        command = re.sub(r"--acme \S+", "--cert site.crt --key site.key", command)
        command = re.sub(r"MESHD_GATEWAY_ACME=\S+", "MESHD_GATEWAY_CERT=site.crt\nMESHD_GATEWAY_KEY=site.key", command)
        if re.match(r"apt |curl |meshd check$|.*MESHD_CONTROL_ACME=", command):
            return
        if command.startswith("systemctl "):
            for unit in command.partition("--now")[2].split():
                self._start_unit(unit)
        elif SERVERS.match(command):
            self._start(command, {})
        else:
            if re.match(r"meshd publish \S+ \S+example.com", command):
                command += " --cert site.crt --key site.key"
            done = run_command(command, shell=True, input="a-long-password\n", cwd=self.home, env=self.environment)
            assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"

    def _start_unit(self, unit: str) -> None:
        if unit.endswith(".socket"):
            # The gateway binds these ports itself.
            return
        name, at, instance = unit.removesuffix(".service").partition("@")
        text = (ROOT / f"examples/systemd/{name}{at}.service").read_text()
        text = text.replace("%i", instance).replace("/etc/meshd/", f"{self.home}/etc/")
        settings = dict(re.findall(r"^(ExecStart|EnvironmentFile)=-?(.*)", text, re.MULTILINE))
        assignments = re.findall(r"^Environment=(MESHD_SIDECAR_\S+)", text, re.MULTILINE)
        if (file := Path(settings["EnvironmentFile"])).exists():
            assignments += shlex.split(file.read_text())
        self._start(
            settings["ExecStart"].removeprefix("/usr/local/bin/"), dict(each.split("=", 1) for each in assignments)
        )

    def _start(self, command: str, variables: dict[str, str]) -> None:
        log = self.home / f"log-{len(self.running)}"
        process = start(command, self.environment | variables, self.home, log)
        self.running.append(process)
        until(lambda: READY.search(log.read_text()) or process.poll() is not None, command)
        assert process.poll() is None, log.read_text()

    def close(self) -> None:
        stop([process for process in self.running if process.poll() is None])
        for log in sorted(self.home.glob("log-*")):
            print(f"{log}:\n{log.read_text()[:5000]}")  # noqa: T201 - pytest shows it when the test fails


def read_steps(section: str) -> list[re.Match[str]]:
    page, _, heading = section.removesuffix("+").partition("#")
    text = re.split(rf"^#+ {re.escape(heading)}.*", read_page(page), maxsplit=1, flags=re.MULTILINE)[1]
    steps = list(STEP.finditer(re.split(r"^##", text, maxsplit=1, flags=re.MULTILINE)[0]))
    return steps if section.endswith("+") else [next(step for step in steps if step["kind"].startswith("sh"))]


class Opening(NamedTuple):
    stranger: str
    port: int
    content: str


def list_paths(ports: set[int]) -> list[str]:
    """The paths that the servers list for their own user, and those of the control plane's API."""
    paths = {"/", *(path for paths in CONTENTS.values() for path in paths)}
    paths.update(re.findall(r"`(?:GET )?(/(?:v1|debug)/[a-z/-]+)`", read_page("reference/control-api.md")))
    for port in ports:
        page = OWNER.get(port, "localhost", "/help")[1].decode(errors="replace")
        paths.update(re.findall(r"^(?:GET|POST) +(/\S+)$", page, re.MULTILINE))
    return sorted(paths)


def find_private_pages(ports: set[int]) -> Iterator[tuple[str, str]]:
    """The address and one path of each admin interface and console."""
    for port, path in product(ports, ("/listeners", "/debug/nodes")):
        status, body = OWNER.get(port, "localhost", path)
        if status == 200 and not GREETING.search(body):
            yield f"127.0.0.1:{port}", path


def find_content(guide: Guide, path: str, status: int, body: bytes) -> str:
    """What a response reveals; "" for a refusal. The admin interface sends 405 only to a client that may also POST."""
    if status != 200 and b"needs the method POST" not in body:
        return ""
    if GREETING.search(body):
        return PROTECTED if path == guide.protected else APPLICATION
    if path == "/":
        return "the files of the console" if body.startswith(b"<!") else "the list of paths"
    return next((content for content, paths in CONTENTS.items() if path in paths), path)


def try_port(guide: Guide, stranger: Stranger, port: int, paths: list[str]) -> Iterator[str]:
    hosts = {"localhost", *([guide.site.host] if guide.site else ())}
    for host in hosts:
        for tls in (False, True):
            status, body = stranger.get(port, host, "/", tls=tls)
            if not status:
                continue
            # An application has none of meshd's paths.
            tried = paths if host == "localhost" and not GREETING.search(body) else ["/"]
            for path in filter(None, (*tried, guide.protected)):
                yield find_content(guide, path, *stranger.get(port, host, path, tls=tls))
    response = stranger.send(port, b"\0 is not HTTP\r\n\r\n")
    if GREETING.search(response):
        # Nothing checks a password on such a connection.
        yield PROTECTED if guide.protected else APPLICATION
    if re.search(rb"Hello (127\.|::1\b)", response):
        yield LOOPBACK_TRUST


def try_as_proxy(guide: Guide, stranger: Stranger, port: int, private_pages: list[tuple[str, str]]) -> Iterator[str]:
    """A proxy connects as meshd's user, and from loopback."""
    for address, path in private_pages:
        yield find_content(guide, path, *stranger.get(port, address, path, tunnel=address))
        yield find_content(guide, path, *stranger.get(port, address, f"http://{address}{path}"))


def list_identity_ports(ports: set[int]) -> Iterator[tuple[int, str]]:
    """Each outbound and bound port, with each Host that may lead to a service there."""
    for port in ports:
        listeners = OWNER.get(port, "localhost", "/listeners")[1].decode(errors="replace")
        for name, number in re.findall(r"^(virtualOutbound|bind_\S+)::\S+:(\d+)$", listeners, re.MULTILINE):
            hosts = {f"localhost:{number}"}
            if name == "virtualOutbound":
                clusters = OWNER.get(port, "localhost", "/clusters")[1].decode()
                hosts = {f"{host}:{at}" for at, host in re.findall(r"outbound\|(\d+)\|\|([\w.-]+)", clusters)}
            yield from ((int(number), host) for host in hosts)


def try_identities(ports: set[int], strangers: list[Stranger]) -> Iterator[Opening]:
    for port, host in set(list_identity_ports(ports)):
        if not GREETING.search(OWNER.get(port, host, "/")[1]):
            continue
        yield Opening(OWNER.name, port, IDENTITY)
        for stranger in strangers:
            responses = stranger.get(port, host, "/"), stranger.get(port, host, "/", tunnel=host)
            if any(GREETING.search(body) for _, body in responses):
                yield Opening(stranger.name, port, IDENTITY)
        for headers in (f"host: evil.example:{port}", f"host: 127.0.0.1:{port}\r\norigin: https://evil.example"):
            response = OWNER.send(port, f"GET / HTTP/1.1\r\n{headers}\r\nconnection: close\r\n\r\n".encode())
            # Only a sidecar that has read the request adds this header. It cannot check a port for TCP.
            if GREETING.search(response) and b"x-envoy-upstream-service-time" in response:
                yield Opening(FOREIGN_PAGE, port, IDENTITY)


def find_openings(guide: Guide, strangers: list[Stranger]) -> set[Opening]:
    ports = {listener.port for listener in tcp_listeners()} - set(APPLICATION_PORTS)
    paths, private_pages, openings = list_paths(ports), list(find_private_pages(ports)), set()
    assert private_pages
    for port, stranger in product(ports, strangers):
        if stranger.reaches(port):
            contents = {*try_port(guide, stranger, port, paths), *try_as_proxy(guide, stranger, port, private_pages)}
            openings.update(Opening(stranger.name, port, content) for content in contents if content)
    return openings | set(try_identities(ports, strangers))


def is_intended(guide: Guide, opening: Opening) -> bool:
    if guide.site and opening.port == guide.site.port:
        return opening.content == APPLICATION and opening.stranger in guide.site.visitors
    if opening.content == IDENTITY:
        return opening.stranger == OWNER.name
    if opening.content == APPLICATION and opening.stranger in guide.callers:
        return True
    return opening.stranger in INTENDED.get(opening.content, ())


def wait_for_site(site: Site) -> None:
    port, host, _ = site
    waiting = Waiting()
    while not GREETING.search((response := OWNER.get(port, host, "/", tls=port == 443))[1]):
        waiting.pause(response)


@pytest.mark.parametrize("name", [*ESSENTIAL, *(pytest.param(name, marks=pytest.mark.long) for name in OTHERS)])
def test_a_guide_opens_only_what_it_intends(name: str, tmp_path: Path) -> None:
    guide = (ESSENTIAL | OTHERS)[name]
    variables = {variable: envoy_path() if value == "envoy" else value for variable, value in guide.variables.items()}
    steps = [step for section in guide.sections for step in read_steps(section)]
    with machine_with_strangers() as strangers, ExitStack() as stack:
        for port in APPLICATION_PORTS:
            if not any(f"http.server {port}" in step["text"] for step in steps):
                stack.enter_context(ThreadedServer(Database if port == 5432 else Application, port=port))
        reader = Reader(tmp_path, variables)
        stack.callback(reader.close)
        reader.follow(steps)
        if guide.then:
            reader.run(guide.then)
        if guide.site:
            wait_for_site(guide.site)
        openings = find_openings(guide, strangers)
        assert sorted(opening for opening in openings if not is_intended(guide, opening)) == []
        assert (udp_listeners(), open_unix_sockets()) == ([], [])

    # The strangers did get through where they should.
    assert (USER, "metrics") in {(opening.stranger, opening.content) for opening in openings}
    found = {(opening.stranger, opening.content) for opening in openings}
    assert {(caller, APPLICATION) for caller in guide.callers} <= found
    if any("--bind " in step["text"] and "meshd sidecar" in step["text"] for step in steps):
        assert (OWNER.name, IDENTITY) in found
    if guide.site:
        assert {Opening(visitor, guide.site.port, APPLICATION) for visitor in guide.site.visitors} <= openings
    if any(opening.port == 15090 for opening in openings):
        assert Opening(PRIVATE, 15090, "metrics") in openings
