"""Commands refuse control planes and proxies that are older than the last release, and no others."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshd import __version__
from meshd.app.process.runtime import open_dependencies
from meshd.cli.check.mesh import check_mesh
from meshd.cli.clients import releases
from meshd.cli.clients.control import api_service, query_control_plane, resolve_control_plane
from meshd.cli.clients.proxy import AdminEndpoint, client_of
from meshd.cli.clients.releases import (
    PROBE_PATH,
    SUPPORTED_URLS,
    ReleaseTooOldError,
    note_release,
    require_supported_control_plane,
)
from meshd.control import discovery
from meshd.control.api.operator.console import static_response
from meshd.net.clients.service import Service
from meshd.net.http.client import ClientResponse
from meshd.net.http.headers import Headers
from meshd.protocol.messages.proxy import NodesResponse
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FORMAT_HEADER, UPGRADE_HINT, is_too_old
from tests.support.fakes.console import Console
from tests.support.system.programs import environment, running_control

UNKNOWN_PATH = (404, json.dumps({"code": "not_found", "message": "there are /ready, ..."}).encode())


@pytest.fixture(autouse=True)
def _forget_checked_control_planes() -> None:
    """The server of an earlier test may have had the same port."""
    SUPPORTED_URLS.clear()


@pytest.mark.parametrize(
    ("release", "expected"),
    [("0.8.0", True), ("0.1.0.dev1", True), ("0.9.0", False), ("0.10.0", False), (__version__, False), ("", False)],
)
def test_the_oldest_release(release: str, expected: bool) -> None:
    assert is_too_old(release) is expected


def test_an_old_control_plane_is_refused_although_it_answers_the_request(console: Console) -> None:
    console.answers |= {f"/debug/{PROBE_PATH}": UNKNOWN_PATH, "/debug/nodes": (200, b'{"nodes": []}')}
    with pytest.raises(ReleaseTooOldError, match=r"older than meshd 0\.9\.0.*upgrade it to 0\.9\.0 or later") as raised:
        query_control_plane(resolve_control_plane(console.url, fallback_hint=""), NodesResponse, "nodes")
    assert raised.value.exit_code == 69
    (line,) = check_mesh(console.url, 0.0)
    assert (line.state, "older than meshd 0.9.0" in line.text, line.hint) == ("error", True, UPGRADE_HINT)


@pytest.mark.parametrize("status", [200, 400, 404])
def test_an_old_control_plane_gets_no_change(console: Console, status: int) -> None:
    console.answers |= {f"/debug/{PROBE_PATH}": UNKNOWN_PATH, "/debug/nodes": (status, b"{}")}
    service = resolve_control_plane(console.url, fallback_hint="")
    for path, body in (("nodes", None), ("apply", b"{}")):
        with pytest.raises(ReleaseTooOldError):
            query_control_plane(service, dict[str, str], path, body)
    assert console.paths == ["/debug/nodes", f"/debug/{PROBE_PATH}", f"/debug/{PROBE_PATH}"]


@pytest.mark.parametrize(("release", "version"), [("0.8.0", ""), ("", "meshd/0.8.0")], ids=["local", "by address"])
async def test_an_old_proxy_is_refused_except_for_a_bug_report(console: Console, release: str, version: str) -> None:
    console.answers["/server_info"] = (200, json.dumps({"version": version}).encode())
    proxy = AdminEndpoint("web", "shop", "sidecar", console.address, release=release)
    async with open_dependencies() as deps:
        with pytest.raises(ReleaseTooOldError, match="sidecar shop/web is older"):
            async with client_of(deps, proxy):
                pass
        async with client_of(deps, proxy, any_release=True) as client:
            assert (await client.request("GET", "server_info")).status == 200


def test_the_console_still_has_the_file_that_commands_ask_for() -> None:
    """COMPAT(0.9.0): its commands take a console without this file for one that is too old."""
    assert static_response("/console/sites.js", Headers()) is not None


@pytest.mark.parametrize(("number", "is_supported"), [(FIRST_FORMAT - 1, False), (FIRST_FORMAT, True), ("x", False)])
def test_a_response_shows_whether_its_format_is_supported(number: int | str, is_supported: bool) -> None:
    service = Service("the control plane", "http://127.0.0.1/debug/")
    headers = Headers.of([(FORMAT_HEADER, str(number).encode())])
    note_release(service, ClientResponse(200, headers, b""))
    assert (service.url in SUPPORTED_URLS) is is_supported


@pytest.mark.slow
def test_a_control_plane_shows_its_release_in_a_response_and_by_the_probe(tmp_path: Path, monkeypatch) -> None:
    with running_control(tmp_path, "--console", "127.0.0.1:0"):
        descriptor = discovery.find_running(environment(tmp_path))
        services = api_service(descriptor), resolve_control_plane(f"http://{descriptor.console}", fallback_hint="")
        for service in services:
            require_supported_control_plane(service)
        SUPPORTED_URLS.clear()
        monkeypatch.delattr(releases, "PROBE_PATH")
        for service in services:
            assert query_control_plane(service, NodesResponse, "nodes").nodes == ()
