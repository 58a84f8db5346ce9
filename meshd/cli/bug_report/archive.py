"""``meshd bug-report``: collects the state of the proxies and the control plane in one archive, and removes secrets from it.

The command requests the state of this machine's proxies, and of the control plane if there is one. If one of them
does not respond in time, the report says so. Requests and the resources of the store are left out, because they may
contain private data.

This module knows the formats of secrets (keys, tokens, credentials), and the names of fields that contain others. It
also removes values that may be secrets: a maintainer can ask for them.
"""

from __future__ import annotations

import io
import json
import os
import platform
import re
import ssl
import subprocess
import tarfile
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path
from typing import Any, Final

import attrs
import trio

from meshd import __version__
from meshd.app.process.resources import processors
from meshd.app.process.runtime import ProcessDependencies, open_dependencies
from meshd.cli.clients import control as clients_control
from meshd.cli.clients.control import hot_restart_directory
from meshd.cli.clients.proxy import Proxy, client_of, find
from meshd.errors import MeshdError, StartError
from meshd.net.address import Address
from meshd.net.clients import ClientContext as OutsideWorld
from meshd.net.clients import Limits, Service, ServiceClient, ServiceError
from meshd.telemetry.recorder.json import MASK, is_secret, mask

# Removal of secrets from texts that leave the machine.

_KEY: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]*)PRIVATE KEY-----.*?(?:-----END \1PRIVATE KEY-----|\Z)", re.DOTALL)
_OWN: Final = re.compile(r"\b(meshd1|meshdop1|local)\.[A-Za-z0-9._~+/=-]{8,}")
"""Join tokens, operators' credentials and the credential of the local user."""
_BLOCK: Final = re.compile(r"\b[A-Za-z0-9+/]{120,}={0,2}")
"""Long base64, for example the data of a Secret. Digests are shorter."""
_HEADER: Final = re.compile(r"(?i)((?:authorization|cookie): *)[^\r\n\"']+")
"""Headers whose values contain spaces."""
_NAMED: Final = re.compile(
    r"""(?ix)
    ( (?: ^ | [\s,;{(&?"'] ) [\w.-]*? (?: authorization | cookie | token | secret | passw(?:or)?d | pwd | api-?_?key
      | access-?_?key | credential | private-?_?key ) [\w-]* ["']? \s* [:=] \s* )
    ( "(?>[^"\\]|\\.)*+" | '(?>[^'\\]|\\.)*+' | [^\s,;&"'}\]]++ )"""
)
"""``password: x``, ``token=x``, ``"api-key": "x"`` in a text."""
_PUBLIC: Final = frozenset(
    {"secret_name", "credentialname", "tokens", "token_endpoint", "secrets", "service_account_token"}
)
_INNER: Final = re.compile(r"\[([^\]]+)\]$")
"""``request.headers[x-api-key]``."""


def scrub(text: str) -> str:
    """The text without parts that look like a secret."""
    text = _KEY.sub(lambda found: f"-----{found[1]}PRIVATE KEY {MASK}-----", text)
    text = _OWN.sub(rf"\1.{MASK}", text)
    text = _HEADER.sub(rf"\1{MASK}", text)
    text = _NAMED.sub(rf"\1{MASK}", text)
    text = "".join(map(mask, text.splitlines(keepends=True)))
    return text if "-----BEGIN CERTIFICATE" in text else _BLOCK.sub(MASK, text)


def scrub_json(value: Any, *, hidden: bool = False) -> Any:
    """JSON without secrets.

    They are found by their format, or by the name of their field, header or parameter.

    Args:
        value: As returned by ``json``.
        hidden: The parent field has the name of a secret: all its texts are removed.
    """
    match value:
        case str():
            return MASK if hidden and value else _scrub_value(value)
        case [str() as name, str() as text] if _sounds(name):
            # A header that a route sets.
            return [name, MASK if text else text]
        case list():
            return [scrub_json(each, hidden=hidden) for each in value]
        case dict():
            # The required value of a header is next to its name.
            called = str(value.get("name") or value.get("key") or "")
            inside = hidden or _sounds(called)
            return {
                name: each
                if name in {"name", "key", "kind", "type"} and isinstance(each, str) and not _form(each)
                else scrub_json(each, hidden=inside or _sounds(name))
                for name, each in value.items()
            }
    return value


def scrub_document(text: str) -> str:
    """A body that may be JSON."""
    try:
        plain = json.loads(text)
    except (ValueError, RecursionError):
        return scrub(text)
    return json.dumps(scrub_json(plain), indent=1)


def _scrub_value(text: str) -> str:
    if text[:1] in "{[" and len(text) > 2:
        # The settings of an adapter are JSON inside a string.
        try:
            return json.dumps(scrub_json(json.loads(text)))
        except (ValueError, RecursionError):
            pass
    return scrub(text)


def _form(text: str) -> bool:
    return scrub(text) != text


def _sounds(name: str) -> bool:
    lower = name.lower()
    inner = _INNER.search(lower)
    return lower not in _PUBLIC and is_secret(inner[1] if inner is not None else lower)


# ``meshd bug-report``: the information that a maintainer needs about an installation, in one archive without secrets.

MIB = 1024 * 1024
MOST_PROXIES = 32
MOST_BYTES = 8 * MIB
"""Maximum bytes of one part. Longer parts are cut."""
MOST_IN_ALL = 128 * MIB
PATIENCE = 60.0
"""Seconds for the whole report."""
LIMITS = Limits(answer=5.0, total=5.0, tries=1, body=64 * MIB)
LOG = 256 * 1024
"""Bytes from the end of a log."""
LINES = 2000
OF_PROXY = {
    "config_dump": "config.json",
    "clusters?format=json": "clusters.json",
    "listeners?format=json": "listeners.json",
    "certs": "certificates.json",
    "stats/prometheus": "metrics.txt",
}
OF_CONTROL = ("nodes", "findings")
OF_CONSOLE = {"metrics": "metrics.txt", "debug/sources": "sources.json", "debug/statistics": "statistics.json"}
PACKAGES = ("trio", "attrs", "cryptography", "typer", "PyYAML")


@attrs.define
class Gathered:
    """The files of the archive by name, without secrets, and a list of missing parts."""

    files: dict[str, bytes] = attrs.field(factory=dict)
    missing: dict[str, str] = attrs.field(factory=dict)

    def add(self, name: str, text: str) -> None:
        """Add a text whose secrets have been removed."""
        data = text.encode("utf-8", "backslashreplace")
        if sum(map(len, self.files.values())) + min(len(data), MOST_BYTES) > MOST_IN_ALL:
            self.missing[name] = "the report has reached its maximum size"
            return
        if len(data) > MOST_BYTES:
            self.missing[f"{name}, its end"] = f"it has {len(data)} bytes"
        self.files[name] = data[:MOST_BYTES]


def gather(control: str) -> Gathered:
    """Collect everything. A program that does not respond never makes this fail.

    Args:
        control: As for ``control_plane_client.resolve_control_plane``.
    """
    found = Gathered()
    found.add("platform.json", json.dumps(_facts(), indent=1))
    trio.run(_ask_all, found, control)
    return found


async def _ask_all(found: Gathered, control: str) -> None:
    with trio.move_on_after(PATIENCE) as scope:
        async with open_dependencies() as world:
            await _control(found, world, control)
            await _proxies(found, world)
    if scope.cancelled_caught:
        found.missing["the rest"] = f"{PATIENCE:.0f} s have passed"


async def _control(found: Gathered, world: ProcessDependencies, control: str) -> None:
    try:
        api = attrs.evolve(
            clients_control.resolve_control_plane(control, otherwise="create the report without the control plane"),
            limits=LIMITS,
        )
    except StartError as error:
        found.missing["control/"] = str(error)
        return
    await _fetch(found, world, api, {each: f"control/{each}.json" for each in OF_CONTROL})
    own = clients_control.find_own()
    if own is None or control:
        return
    if own.console:
        console = Service(
            "the console", f"http://{Address.parse(own.console, default_host='127.0.0.1')}/", limits=LIMITS
        )
        await _fetch(found, world, console, {path: f"control/{name}" for path, name in OF_CONSOLE.items()})
    await _log(found, "control/log.txt", own.pid)


async def _proxies(found: Gathered, world: ProcessDependencies) -> None:
    def hanging(pid: int) -> None:
        found.missing[f"proxies/{pid}/"] = "the process does not respond: it hangs, or was stopped"

    try:
        proxies = await find((), hot_restart_directory(os.environ), hanging)
    except StartError as error:
        found.missing["proxies/"] = str(error)
        return
    for proxy in proxies[MOST_PROXIES:]:
        found.missing[_directory(proxy)] = f"a report has at most {MOST_PROXIES} proxies"
    async with trio.open_nursery() as asking:
        for proxy in proxies[:MOST_PROXIES]:
            asking.start_soon(_proxy, found, world, proxy)


async def _proxy(found: Gathered, world: ProcessDependencies, proxy: Proxy) -> None:
    at = _directory(proxy)
    async with client_of(world, proxy) as client:
        await _ask(found, client, {path: f"{at}{name}" for path, name in OF_PROXY.items()})
    await _log(found, f"{at}log.txt", proxy.pid)


def _directory(proxy: Proxy) -> str:
    name = "".join(each if each.isalnum() or each in "-_." else "_" for each in f"{proxy.namespace}.{proxy.name}")
    return f"proxies/{name}.{proxy.pid}/"


async def _fetch(found: Gathered, world: ProcessDependencies, service: Service, wanted: dict[str, str]) -> None:
    outside = OutsideWorld(world.network, world.resolver, world.timers, world.rng, world.wall_clock)
    client = ServiceClient(service, outside)
    try:
        await _ask(found, client, wanted)
    finally:
        client.close()


async def _ask(found: Gathered, client: ServiceClient, wanted: dict[str, str]) -> None:
    for path, name in wanted.items():
        try:
            body = (await client.request("GET", path)).body
        except ServiceError as error:
            found.missing[name] = str(error)
            continue
        # A large response takes some time. Other proxies are asked in the meantime.
        found.add(name, await trio.to_thread.run_sync(scrub_document, body.decode("utf-8", "backslashreplace")))


async def _log(found: Gathered, name: str, pid: int) -> None:
    """The last lines of a process's log, if they went to a file or the journal."""
    try:
        text = await trio.to_thread.run_sync(read_log, pid, abandon_on_cancel=True)
    except (OSError, subprocess.SubprocessError) as error:
        found.missing[name] = str(error)
        return
    if text:
        found.add(name, scrub(text))
    else:
        found.missing[name] = "it is written neither to a file nor to the journal"


def read_log(pid: int) -> str:
    """The last lines of a process's standard error; "" when it cannot be read again.

    Raises:
        OSError, SubprocessError: they cannot be read.
    """
    target = Path(f"/proc/{pid}/fd/2").resolve()
    if target.is_file():
        with target.open("rb") as file:
            file.seek(max(0, target.stat().st_size - LOG))
            lines = file.read(LOG).decode("utf-8", "backslashreplace")
        return lines if len(lines) < LOG else lines.partition("\n")[2]
    command = ("journalctl", f"_PID={pid}", "--no-pager", "--quiet", "--output=short-iso", f"--lines={LINES}")
    try:
        done = subprocess.run(command, capture_output=True, timeout=5, check=False)  # noqa: S603 - nobody's words
    except FileNotFoundError:
        return ""
    return done.stdout[-LOG:].decode("utf-8", "backslashreplace")


def _facts() -> dict[str, Any]:
    """Facts about this machine. Of the environment, only variables of meshd are included."""
    versions = {}
    for package in PACKAGES:
        try:
            versions[package] = metadata.version(package)
        except metadata.PackageNotFoundError:
            versions[package] = ""
    environment = {
        name: value for name, value in sorted(os.environ.items()) if name.startswith(("MESHD_", "ISTIO_META_"))
    }
    return {
        "meshd": __version__,
        "python": platform.python_version(),
        "platform": platform.platform(),
        "openssl": ssl.OPENSSL_VERSION,
        "packages": versions,
        "processors": processors(),
        "environment": scrub_json(environment),
    }


def listing(found: Gathered) -> Iterator[dict[str, Any]]:
    """The list of the content and of the missing parts."""
    for name, data in sorted(found.files.items()):
        yield {"file": name, "bytes": len(data), "missing": ""}
    for name, why in sorted(found.missing.items()):
        yield {"file": name, "bytes": 0, "missing": scrub(why)}


def write(found: Gathered, path: Path, now: float) -> None:
    """Write the archive. Only its owner can read it.

    Args:
        found: The content.
        path: The new file. It must not exist.
        now: Seconds since the epoch.

    Raises:
        MeshdError: it cannot be written.
    """
    about = json.dumps(list(listing(found)), indent=1).encode()
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb") as file, tarfile.open(fileobj=file, mode="w:gz") as archive:
            for name, data in sorted({**found.files, "contents.json": about}.items()):
                _put(archive, f"meshd-bug-report/{name}", data, now)
    except FileExistsError as error:
        raise MeshdError(f"{path} already exists: choose another file with --file") from error
    except OSError as error:
        raise MeshdError(f"{path} cannot be written: {error.strerror}") from error


def _put(archive: tarfile.TarFile, name: str, data: bytes, now: float) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mtime, entry.mode = len(data), int(now), 0o600
    archive.addfile(entry, io.BytesIO(data))
