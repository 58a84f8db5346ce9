"""``meshd bug-report``: collects the state of the proxies and the control plane in one archive.

The command requests the state of this machine's proxies, and of the control plane if there is one. If one of them
does not respond in time, the report says so. Requests and the resources of the store are left out, because they may
contain private data.
"""

from __future__ import annotations

import io
import json
import os
import platform
import ssl
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import attrs
import trio

from meshd import __version__
from meshd.app.process.resources import processors
from meshd.app.process.runtime import ProcessDependencies, open_dependencies
from meshd.app.process.versions import library_versions
from meshd.certs.tls.clients import client_context
from meshd.cli.clients.control import console_headers, resolve_control_plane
from meshd.cli.clients.meshes import find_local_control_plane, hot_restart_directory
from meshd.cli.clients.proxy import AdminEndpoint, client_of, find_proxies
from meshd.errors import MeshdError, StartError
from meshd.masking import mask_data, mask_file, mask_text
from meshd.net.address import Address
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Limits, Service, ServiceError
from meshd.units import MIB

MAX_PROXIES = 32
MAX_PART_SIZE = 8 * MIB
"""Maximum bytes of one part. Longer parts are cut."""
MAX_REPORT_SIZE = 128 * MIB
REPORT_TIMEOUT = 60.0
"""Seconds for the whole report."""
LIMITS = Limits(answer=5.0, total=5.0, tries=1, body=64 * MIB)
MAX_LOG_SIZE = 256 * 1024
"""Bytes from the end of a log."""
MAX_LOG_LINES = 2000
PROXY_PAGES = {
    "config_dump": "config.json",
    "clusters?format=json": "clusters.json",
    "listeners?format=json": "listeners.json",
    "certs": "certificates.json",
    "stats/prometheus": "metrics.txt",
}
CONTROL_PAGES = ("nodes", "findings")
CONSOLE_PAGES = {"metrics": "metrics.txt", "debug/sources": "sources.json", "debug/statistics": "statistics.json"}


@attrs.define
class BugReport:
    """The files of the archive by name, without secrets, and a list of missing parts."""

    files: dict[str, bytes] = attrs.field(factory=dict)
    missing: dict[str, str] = attrs.field(factory=dict)

    def add(self, name: str, text: str) -> None:
        """Add a text whose secrets have been removed."""
        data = text.encode("utf-8", "backslashreplace")
        if sum(map(len, self.files.values())) + min(len(data), MAX_PART_SIZE) > MAX_REPORT_SIZE:
            self.missing[name] = "the report has reached its maximum size"
            return
        if len(data) > MAX_PART_SIZE:
            self.missing[f"the end of {name}"] = f"it has {len(data)} bytes"
        self.files[name] = data[:MAX_PART_SIZE]


def collect_report(control: str) -> BugReport:
    """Collect everything. A program that does not respond never makes this fail.

    Args:
        control: As for ``resolve_control_plane``.
    """
    report = BugReport()
    report.add("platform.json", json.dumps(_platform_info(), indent=1))
    trio.run(_collect_all, report, control)
    return report


async def _collect_all(report: BugReport, control: str) -> None:
    with trio.move_on_after(REPORT_TIMEOUT) as scope:
        async with open_dependencies() as deps:
            await _collect_control_plane(report, deps, control)
            await _collect_proxies(report, deps)
    if scope.cancelled_caught:
        report.missing["the rest"] = f"{REPORT_TIMEOUT:.0f} s have passed"


async def _collect_control_plane(report: BugReport, deps: ProcessDependencies, control: str) -> None:
    try:
        api = resolve_control_plane(control, fallback_hint="create the report without the control plane", limits=LIMITS)
    except StartError as error:
        report.missing["control/"] = str(error)
        return
    await _collect_service(report, deps, api, {each: f"control/{each}.json" for each in CONTROL_PAGES})
    local_control = find_local_control_plane()
    if local_control is None or control:
        return
    if local_control.console:
        address = Address.parse(local_control.console, default_host="127.0.0.1")
        console = Service("the console", f"http://{address}/", headers=console_headers(address), limits=LIMITS)
        await _collect_service(report, deps, console, {path: f"control/{name}" for path, name in CONSOLE_PAGES.items()})
    await _collect_log(report, "control/log.txt", local_control.pid)


async def _collect_proxies(report: BugReport, deps: ProcessDependencies) -> None:
    def note_hanging(pid: int) -> None:
        report.missing[f"proxies/{pid}/"] = "the process does not respond: it is hung or suspended"

    try:
        proxies = await find_proxies((), hot_restart_directory(os.environ), note_hanging)
    except StartError as error:
        report.missing["proxies/"] = str(error)
        return
    for proxy in proxies[MAX_PROXIES:]:
        report.missing[_proxy_directory(proxy)] = f"a report has at most {MAX_PROXIES} proxies"
    async with trio.open_nursery() as nursery:
        for proxy in proxies[:MAX_PROXIES]:
            nursery.start_soon(_collect_proxy, report, deps, proxy)


async def _collect_proxy(report: BugReport, deps: ProcessDependencies, proxy: AdminEndpoint) -> None:
    directory = _proxy_directory(proxy)
    async with client_of(deps, proxy, any_release=True) as client:
        await _fetch_pages(report, client, {path: f"{directory}{name}" for path, name in PROXY_PAGES.items()})
    await _collect_log(report, f"{directory}log.txt", proxy.pid)


def _proxy_directory(proxy: AdminEndpoint) -> str:
    name = "".join(each if each.isalnum() or each in "-_." else "_" for each in f"{proxy.namespace}.{proxy.name}")
    return f"proxies/{name}.{proxy.pid}/"


async def _collect_service(
    report: BugReport, deps: ProcessDependencies, service: Service, pages: dict[str, str]
) -> None:
    with closing(ServiceClient(service, client_context(deps))) as client:
        await _fetch_pages(report, client, pages)


async def _fetch_pages(report: BugReport, client: ServiceClient, pages: dict[str, str]) -> None:
    for path, name in pages.items():
        try:
            body = (await client.request("GET", path)).body
        except ServiceError as error:
            report.missing[name] = str(error)
            continue
        # A large response takes some time. Other proxies are asked in the meantime.
        report.add(name, await trio.to_thread.run_sync(mask_file, body.decode("utf-8", "backslashreplace")))


async def _collect_log(report: BugReport, name: str, pid: int) -> None:
    """The last lines of a process's log, if they went to a file or the journal."""
    try:
        text = await trio.to_thread.run_sync(read_log, pid, abandon_on_cancel=True)
    except (OSError, subprocess.SubprocessError) as error:
        report.missing[name] = str(error)
        return
    if text:
        report.add(name, mask_file(text))
    else:
        report.missing[name] = "it is written neither to a file nor to the journal"


def read_log(pid: int) -> str:
    """The last lines of a process's standard error; "" when it cannot be read again.

    Raises:
        OSError, SubprocessError: they cannot be read.
    """
    target = Path(f"/proc/{pid}/fd/2").resolve()
    if target.is_file():
        with target.open("rb") as file:
            file.seek(max(0, target.stat().st_size - MAX_LOG_SIZE - 1))
            return _last_lines(file.read(MAX_LOG_SIZE + 1))
    command = ("journalctl", f"_PID={pid}", "--no-pager", "--quiet", "--output=short-iso", f"--lines={MAX_LOG_LINES}")
    try:
        process = subprocess.run(command, capture_output=True, timeout=5, check=False)  # noqa: S603 - a fixed command
    except FileNotFoundError:
        return ""
    return _last_lines(process.stdout)


def _last_lines(log: bytes) -> str:
    """Only whole lines are returned, because ``mask_file`` finds a secret by the name before it."""
    if len(log) > MAX_LOG_SIZE:
        log = log[-MAX_LOG_SIZE:].partition(b"\n")[2]
    return log.decode("utf-8", "backslashreplace")


def _platform_info() -> dict[str, Any]:
    """Facts about this machine. Of the environment, only variables of meshd are included."""
    versions = library_versions()
    # Programs that read reports know this spelling.
    versions["PyYAML"] = versions.pop("pyyaml", "")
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
        "environment": mask_data({"environment": environment})["environment"],
    }


def listing(report: BugReport) -> Iterator[dict[str, Any]]:
    """The list of the content and of the missing parts."""
    for name, data in sorted(report.files.items()):
        yield {"file": name, "bytes": len(data), "missing": ""}
    for name, reason in sorted(report.missing.items()):
        yield {"file": name, "bytes": 0, "missing": mask_text(reason)}


def write_archive(report: BugReport, path: Path, now: float) -> None:
    """Write the archive. Only its owner can read it.

    Args:
        report: The content.
        path: The new file. It must not exist.
        now: Seconds since the epoch.

    Raises:
        MeshdError: it cannot be written.
    """
    contents = json.dumps(list(listing(report)), indent=1).encode()
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb") as file, tarfile.open(fileobj=file, mode="w:gz") as archive:
            for name, data in sorted({**report.files, "contents.json": contents}.items()):
                entry = tarfile.TarInfo(f"meshd-bug-report/{name}")
                entry.size, entry.mtime, entry.mode = len(data), int(now), 0o600
                archive.addfile(entry, io.BytesIO(data))
    except FileExistsError as error:
        raise MeshdError(f"{path} already exists: choose another file with --file") from error
    except OSError as error:
        raise MeshdError(f"{path} cannot be written: {error.strerror}") from error
