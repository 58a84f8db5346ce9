"""Wasm modules from a web server and from a registry on loopback."""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler

import attrs
import pytest
import trio

from meshd.envoy.patches.extensions import WasmModule
from meshd.envoy.runtime import modules
from meshd.envoy.runtime.modules import load, split_image, unpack
from meshd.errors import ConfigError
from meshd.net.dns.resolver import SystemResolver
from meshd.net.network import SocketNetwork
from meshd.net.poller import EdgePoller
from tests.support.builders.wasm import plugin
from tests.support.fakes.services import client_context
from tests.support.system.http import ThreadedServer
from tests.support.system.programs import needs_linux

pytestmark = needs_linux


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def archive(name: str) -> bytes:
    file, member = io.BytesIO(), tarfile.TarInfo(name)
    member.size = len(plugin())
    with tarfile.open(fileobj=file, mode="w:gz") as result:
        result.addfile(member, io.BytesIO(plugin()))
    return file.getvalue()


LAYER = archive("plugin.wasm")
MANIFEST = json.dumps({"layers": [{"digest": f"sha256:{sha256(LAYER)}"}]}).encode()
INDEX = json.dumps({"manifests": [{"digest": f"sha256:{sha256(MANIFEST)}"}]}).encode()
PAGES = {
    "/plugin.wasm": plugin(),
    "/storage": LAYER,
    "/token?scope=pull": b'{"token": "anonymous"}',
    "/v2/a/manifests/1": MANIFEST,
    "/v2/a/manifests/latest": INDEX,
    f"/v2/a/manifests/sha256:{sha256(MANIFEST)}": MANIFEST,
    f"/v2/a/manifests/sha256:{'0' * 64}": MANIFEST,
}


class Handler(BaseHTTPRequestHandler):
    """A registry that requires a token. Its storage has another origin, and refuses the token."""

    def do_GET(self) -> None:
        port, has_token = self.connection.getsockname()[1], self.headers["authorization"] == "Bearer anonymous"
        if self.path.startswith("/v2/") != has_token:
            self.send_response(401)
            self.send_header("www-authenticate", f'Bearer realm="http://127.0.0.1:{port}/token",scope="pull"')
        elif "/blobs/" in self.path:
            self.send_response(307)
            self.send_header("location", f"http://localhost:{port}/storage")
        else:
            self.send_response(200 if self.path in PAGES else 404)
        body = PAGES.get(self.path, b"")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture(scope="module")
def server() -> Iterator[str]:
    with ThreadedServer(Handler) as running:
        yield f"127.0.0.1:{running.server_port}"


@pytest.mark.parametrize(
    ("url", "checksum", "problem"),
    [
        ("http://HOST/plugin.wasm", sha256(plugin()), ""),
        ("http://HOST/plugin.wasm", "0" * 64, "its sha256 is"),
        ("http://HOST/missing", "", "status 404"),
        ("http://HOST/token?scope=pull", "", "neither a Wasm module"),
        ("oci://HOST/a:1", sha256(MANIFEST), ""),
        ("oci://HOST/a", "", ""),
        ("oci://HOST/a:1", sha256(plugin()), "its sha256 is"),
        (f"oci://HOST/a@sha256:{'0' * 64}", "", "its sha256 is"),
    ],
    ids=["web", "wrong module", "missing", "no module", "image", "index", "wrong image", "wrong digest"],
)
async def test_load(server: str, nursery: trio.Nursery, url: str, checksum: str, problem: str) -> None:
    poller = EdgePoller()
    await nursery.start(poller.run)
    context = attrs.evolve(client_context(nursery, SocketNetwork(poller)), resolver=SystemResolver())
    module = WasmModule(url.replace("HOST", server), checksum)
    if problem:
        with pytest.raises(ConfigError, match=problem):
            await load(module, context)
    else:
        assert await load(module, context) == plugin()


def test_images_have_the_defaults_of_docker_and_use_https() -> None:
    assert split_image("waf") == ("https://registry-1.docker.io/v2/library/waf", "latest")
    assert split_image("example.com:5000/a/b:1") == ("https://example.com:5000/v2/a/b", "1")


def test_an_archive_needs_a_module_below_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ConfigError, match="neither"):
        unpack(archive("notes.txt"))
    monkeypatch.setattr(modules, "MAX_MODULE_SIZE", 100)
    with pytest.raises(ConfigError, match="more than 100 bytes"):
        unpack(LAYER)
