"""Commands refuse control planes and proxies that are older than 0.8.0, and no others."""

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
    CONSOLE_PROBE,
    SUPPORTED_URLS,
    ReleaseTooOldError,
    require_supported_control_plane,
)
from meshd.control import discovery
from meshd.control.api.operator.console import static_response
from meshd.net.http.headers import Headers
from meshd.protocol.messages.proxy import NodesResponse
from meshd.protocol.snapshot.formats import UPGRADE_HINT, is_too_old
from tests.support.fakes.console import Console
from tests.support.system.programs import environment, running_control

UNKNOWN_PATH = (404, json.dumps({"code": "not_found", "message": "there are /ready, ..."}).encode())


@pytest.fixture(autouse=True)
def _forget_checked_control_planes() -> None:
    """The server of an earlier test may have had the same port."""
    SUPPORTED_URLS.clear()


@pytest.mark.parametrize(
    ("release", "expected"),
    [("0.7.0", True), ("0.1.0.dev1", True), ("0.8.0", False), ("0.10.0", False), (__version__, False), ("", False)],
)
def test_the_oldest_release(release: str, expected: bool) -> None:
    assert is_too_old(release) is expected


def test_an_old_control_plane_is_refused_although_it_answers_the_request(console: Console) -> None:
    console.answers |= {f"/{CONSOLE_PROBE}": UNKNOWN_PATH, "/debug/nodes": (200, b'{"nodes": []}')}
    with pytest.raises(ReleaseTooOldError, match=r"older than meshd 0\.8\.0.*upgrade it to 0\.8\.0 or later") as raised:
        query_control_plane(resolve_control_plane(console.url, fallback_hint=""), NodesResponse, "nodes")
    assert raised.value.exit_code == 69
    (line,) = check_mesh(console.url, 0.0)
    assert (line.state, "older than meshd 0.8.0" in line.text, line.hint) == ("error", True, UPGRADE_HINT)


@pytest.mark.parametrize("status", [200, 400, 404])
def test_an_old_control_plane_gets_no_change(console: Console, status: int) -> None:
    console.answers |= {f"/{CONSOLE_PROBE}": UNKNOWN_PATH, "/debug/nodes": (status, b"{}")}
    service = resolve_control_plane(console.url, fallback_hint="")
    for path, body in (("nodes", None), ("apply", b"{}")):
        with pytest.raises(ReleaseTooOldError):
            query_control_plane(service, dict[str, str], path, body)
    assert console.paths == ["/debug/nodes", f"/{CONSOLE_PROBE}", f"/{CONSOLE_PROBE}"]


@pytest.mark.parametrize(("release", "version"), [("0.7.0", ""), ("", "meshd/0.7.0")], ids=["local", "by address"])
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
    assert static_response(f"/{CONSOLE_PROBE}", Headers()) is not None


@pytest.mark.slow
def test_the_api_shows_its_release_in_a_response_and_by_the_probe(tmp_path: Path, monkeypatch) -> None:
    with running_control(tmp_path, "--console", "off"):
        service = api_service(discovery.find_running(environment(tmp_path)))
        require_supported_control_plane(service)
        SUPPORTED_URLS.clear()
        monkeypatch.setattr(releases, "API_PROBE", "path-that-means-too-old")
        assert query_control_plane(service, NodesResponse, "nodes").nodes == ()
