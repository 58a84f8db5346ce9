"""Loads Wasm modules from files, web servers and OCI registries, as Istio's agent does (``pkg/wasm``)."""

from __future__ import annotations

import hashlib
import io
import re
import tarfile
import zlib
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode, urljoin

import trio

from meshd.disk import bounded
from meshd.envoy.patches.extensions import WasmModule
from meshd.errors import ConfigError
from meshd.net.abc import Connection
from meshd.net.clients.dialer import Dialer
from meshd.net.clients.http import ALPN, ClientContext
from meshd.net.clients.service import REDIRECTS, Trust, origin_of
from meshd.net.clients.tunnel import USER_AGENT
from meshd.net.http.client import ClientResponse, HttpClient, Origin
from meshd.text import json_object

MAX_MODULE_SIZE: Final = 256 * 1024 * 1024
"""Maximum bytes of a module, as in Istio."""
MAX_MANIFEST_SIZE: Final = 1024 * 1024
REQUEST_TIMEOUT: Final = 30.0
"""Seconds for one request, as in Istio."""
MAX_REDIRECTS: Final = 5
MAGIC: Final = b"\0asm"
_MANIFESTS: Final = ", ".join(
    f"application/vnd.{each}+json"
    for each in (
        "oci.image.manifest.v1",
        "oci.image.index.v1",
        "docker.distribution.manifest.v2",
        "docker.distribution.manifest.list.v2",
    )
)
_DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}")
_LOOPBACK: Final = re.compile(r"(?:localhost|127\.0\.0\.1|\[::1\])(?::\d+)?")


async def load(module: WasmModule, context: ClientContext) -> bytes:
    """The code of a module.

    Raises:
        MeshdError: it cannot be loaded, or its checksum is wrong.
        OSError: its file cannot be read.
    """
    scheme, _, location = module.url.partition("://") if "://" in module.url else ("oci", "", module.url)
    dialer = context.external_dialer(Dialer(context.network, context.resolver))
    tls = context.tls(Trust(), ALPN, context.wall_clock)

    async def connect(origin: Origin) -> Connection:
        protocol, host, port = origin
        return await dialer.connect(host, port, tls() if protocol == "https" else None)

    client = HttpClient(connect, context.timers)
    try:
        if scheme == "file":
            data = await trio.to_thread.run_sync(_read_module_file, Path(location))
        elif scheme == "oci":
            data = await _Registry(client, location).pull(module.sha256)
        else:
            data = _success_body(await _get(client, module.url, MAX_MODULE_SIZE))
    finally:
        client.close()
    # For an image, the checksum is that of its manifest.
    sha256 = "" if scheme == "oci" else module.sha256
    return await trio.to_thread.run_sync(unpack, data, sha256)


def _read_module_file(path: Path) -> bytes:
    if not path.is_file():
        raise ConfigError("the proxy has no such file")
    if path.stat().st_size > MAX_MODULE_SIZE:
        raise ConfigError(f"its file has more than {MAX_MODULE_SIZE} bytes")
    return bounded.read_file(path, MAX_MODULE_SIZE)


def _verify_sha256(data: bytes, sha256: str) -> None:
    if sha256 and (actual := hashlib.sha256(data).hexdigest()) != sha256.removeprefix("sha256:").lower():
        raise ConfigError(f"its sha256 is {actual} instead of {sha256}")


def unpack(data: bytes, sha256: str = "") -> bytes:
    """A module itself, or the first one in a tar archive. ``sha256`` is the checksum of the module."""
    if not data.startswith(MAGIC):
        try:
            with tarfile.open(fileobj=io.BytesIO(data)) as archive:
                for member in archive:
                    if member.offset_data + member.size > MAX_MODULE_SIZE:
                        raise ConfigError(f"its archive has more than {MAX_MODULE_SIZE} bytes")
                    if member.isfile() and member.name.endswith(".wasm") and (file := archive.extractfile(member)):
                        data = file.read(MAX_MODULE_SIZE)
                        break
        except (tarfile.TarError, EOFError, zlib.error):
            data = b""
    if not data.startswith(MAGIC):
        raise ConfigError("it is neither a Wasm module nor an archive with one")
    _verify_sha256(data, sha256)
    return data


async def _get(client: HttpClient, url: str, max_size: int, token: str = "") -> ClientResponse:
    """Follow redirects, also to other servers, where registries store their data. These do not get the token."""
    first = origin_of(url)
    for _ in range(MAX_REDIRECTS + 1):
        origin = origin_of(url)
        if first.scheme == "https" and origin.scheme != "https":
            raise ConfigError("the server redirects from HTTPS to HTTP")
        headers = [("accept", f"{_MANIFESTS}, */*"), ("user-agent", USER_AGENT)]
        headers += [("authorization", f"Bearer {token}")] if token and origin == first else []
        response = await client.request("GET", url, timeout=REQUEST_TIMEOUT, headers=headers, max_body=max_size)
        location = response.headers.get(b"location")
        if response.status not in REDIRECTS or location is None:
            return response
        try:
            url = urljoin(url, location.decode("latin-1"))
        except ValueError as error:
            raise ConfigError("the server redirects to an invalid URL") from error
    raise ConfigError(f"the server sends more than {MAX_REDIRECTS} redirects")


def _success_body(response: ClientResponse) -> bytes:
    if response.status != 200:
        login = "; meshd does not support imagePullSecret" if response.status in {401, 403} else ""
        raise ConfigError(f"the server responds with status {response.status}{login}")
    return response.body


def _parse_object(data: bytes) -> dict[str, Any]:
    value = json_object(data)
    if value is None:
        raise ConfigError("the registry does not respond with a JSON object")
    return value


def split_image(image: str) -> tuple[str, str]:
    """The URL of an image's repository, and its tag or digest. The defaults are those of Docker."""
    name, _, digest = image.partition("@")
    host, slash, path = name.partition("/")
    if not slash or not ("." in host or ":" in host or host == "localhost"):
        host, path = "docker.io", name
    path, _, tag = path.partition(":")
    if host == "docker.io":
        host, path = "registry-1.docker.io", path if "/" in path else f"library/{path}"
    return f"{'http' if _LOOPBACK.fullmatch(host) else 'https'}://{host}/v2/{path}", digest or tag or "latest"


class _Registry:
    """Pulls one public image. Source: the OCI Distribution Specification."""

    def __init__(self, client: HttpClient, image: str) -> None:
        self._client = client
        self._url, self._reference = split_image(image)
        self._token = ""

    async def pull(self, sha256: str) -> bytes:
        """The last layer, which has the module in all of Istio's formats."""
        data = await self._part("manifests", self._reference, MAX_MANIFEST_SIZE)
        _verify_sha256(data, sha256)
        manifest = _parse_object(data)
        if "manifests" in manifest:
            manifest = _parse_object(
                await self._part("manifests", _entry_digest(manifest["manifests"], 0), MAX_MANIFEST_SIZE)
            )
        return await self._part("blobs", _entry_digest(manifest.get("layers"), -1), MAX_MODULE_SIZE)

    async def _part(self, kind: str, reference: str, max_size: int) -> bytes:
        url = f"{self._url}/{kind}/{reference}"
        response = await _get(self._client, url, max_size, self._token)
        challenge = (response.headers.get(b"www-authenticate") or b"").decode("latin-1")
        if response.status == 401 and challenge.lower().startswith("bearer "):
            # Registries also require a token for public images.
            fields = dict(re.findall(r'\b(realm|service|scope)="([^"]*)"', challenge))
            realm = fields.pop("realm", "")
            reply = _parse_object(
                _success_body(await _get(self._client, f"{realm}?{urlencode(fields)}", MAX_MANIFEST_SIZE))
            )
            self._token = str(reply.get("token") or reply.get("access_token"))
            if not (self._token.isascii() and self._token.isprintable()):
                raise ConfigError("the registry sends an invalid token")
            response = await _get(self._client, url, max_size, self._token)
        _verify_sha256(_success_body(response), reference if ":" in reference else "")
        return response.body


def _entry_digest(entries: Any, index: int) -> str:
    entry = entries[index] if isinstance(entries, list) and entries else None
    digest = entry.get("digest") if isinstance(entry, dict) else None
    if not isinstance(digest, str) or not _DIGEST.fullmatch(digest):
        raise ConfigError("the manifest of the image has no layer")
    return digest
