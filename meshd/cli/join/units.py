"""Starts the systemd unit of the proxy for a new identity, and waits until its service is in the mesh."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final
from urllib.parse import quote

import attrs
import trio

from meshd.app.environment_file import parse_variables, with_variables
from meshd.app.process.runtime import ProcessDependencies, open_dependencies
from meshd.app.settings import is_empty_directory
from meshd.cli.clients.meshes import hot_restart_directory
from meshd.cli.clients.proxy import client_of, fetch_application_problem, find_proxies, unready_reason
from meshd.cli.options.parsers import PORT_OFFSETS
from meshd.cli.output import print_message
from meshd.disk import files
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.net.clients.service import ServiceError
from meshd.net.forward_proxy import ForwardProxy
from meshd.net.linux import is_listening
from meshd.units import SECONDS

SETTINGS: Final = Path("/etc/meshd")
GATEWAY_UNITS: Final = ("meshd-gateway.socket", "meshd-gateway.service")
OUTBOUND_PORT: Final = 15001
INBOUND_PORT: Final = 15006
OTHER_PORTS: Final = (15000, 15021, 15090)
OFFSET_STEP: Final = 1000
POLL_INTERVAL: Final = 0.25 * SECONDS
_OFFSET: Final = "MESHD_SIDECAR_PORT_OFFSET"
_TUNNEL: Final = "MESHD_SIDECAR_TUNNEL"


@attrs.frozen
class SidecarUnit:
    """An instance of ``meshd-sidecar@.service``, and the text of its settings."""

    instance: str
    settings: str

    @property
    def name(self) -> str:
        """The name for systemctl."""
        return f"meshd-sidecar@{self.instance}"

    @property
    def offset(self) -> int:
        """The number that the sidecar adds to its ports."""
        return _offset_of(self.settings)


def _offset_of(settings: str) -> int:
    text = parse_variables(settings).get(_OFFSET, "")
    return int(text) if text.isdecimal() else 0


def plan_sidecar(
    namespace: str,
    account: str,
    upstream: Address | None,
    existing: Mapping[str, str],
    is_used: Callable[[int], bool],
    *,
    tunnel: bool = False,
) -> SidecarUnit:
    """Choose the unit and its settings. A unit of the same service keeps its other settings and its ports.

    Args:
        namespace: The namespace of the identity.
        account: Its service account, which is also the name of the service.
        upstream: The address of the application; None to keep the present one, if there is one.
        existing: The settings of the sidecars of this machine, by instance.
        is_used: Whether a program listens at a port.
        tunnel: Whether to add ``--tunnel``.
    """

    def is_of_other_identity(instance: str) -> bool:
        variables = parse_variables(existing[instance])
        effective = variables.get("MESHD_SIDECAR_SERVICE_ACCOUNT") or variables.get("MESHD_SIDECAR_SERVICE") or instance
        return (variables.get("MESHD_SIDECAR_NAMESPACE", namespace), effective) != (namespace, account)

    instance = account
    while instance in existing and is_of_other_identity(instance):
        instance += f"-{namespace}"
    # Without these two, the sidecar would use the identity of a later `meshd join` with the same name.
    variables = {"MESHD_SIDECAR_NAMESPACE": namespace, "MESHD_SIDECAR_SERVICE_ACCOUNT": account}
    if instance != account:
        variables["MESHD_SIDECAR_SERVICE"] = account
    if upstream is not None:
        variables["MESHD_SIDECAR_UPSTREAM"] = str(upstream)
    if tunnel:
        variables[_TUNNEL] = "true"
    # Without an offset, the first sidecar can leave its other ports to a gateway.
    if instance not in existing and (existing or is_used(OUTBOUND_PORT) or is_used(INBOUND_PORT)):
        taken, ports = set(map(_offset_of, existing.values())), (OUTBOUND_PORT, INBOUND_PORT, *OTHER_PORTS)
        offsets = (each for each in range(OFFSET_STEP, PORT_OFFSETS.stop, OFFSET_STEP) if each not in taken)
        offset = next((each for each in offsets if not any(is_used(port + each) for port in ports)), None)
        if offset is None:
            raise StartError("all port offsets are in use: start the sidecar with ports of your own")
        variables[_OFFSET] = str(offset)
    return SidecarUnit(instance, with_variables(existing.get(instance, ""), variables))


def _systemctl(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["systemctl", *arguments], capture_output=True, text=True, check=False)  # noqa: S603, S607


def has_units() -> bool:
    """Whether the units of meshd are installed."""
    return _systemctl("cat", "meshd-sidecar@.service").returncode == 0


def _start(*units: str) -> int:
    """Enable and start units, and wait until they are ready. Return the process ID of the last one."""
    # A running proxy would keep its old certificate.
    for arguments in (("enable", *units), ("start", *units[:-1]), ("restart", units[-1])):
        if arguments[1:] and (process := _systemctl(*arguments)).returncode:
            raise StartError(
                f"this machine has joined, but {units[-1]} failed to start: read `sudo journalctl --unit {units[-1]}`, "
                f"and then run `sudo systemctl restart {units[-1]}`. {process.stderr.partition('See ')[0].strip()}",
                exit_code=1,
            )
    return int(_systemctl("show", "--value", "--property", "MainPID", units[-1]).stdout)


def start_gateway() -> int:
    """Start the gateway of the mesh. Return its process ID."""
    variables = parse_variables(_read(SETTINGS / "gateway.env"))
    has_files = (SETTINGS / "gateway").exists() and not is_empty_directory(SETTINGS / "gateway")
    if has_files or variables.get("MESHD_GATEWAY_PUBLISH"):
        raise StartError(
            f"this machine has joined, but its gateway would ignore the mesh: empty {SETTINGS}/gateway, remove "
            f"MESHD_GATEWAY_PUBLISH from {SETTINGS}/gateway.env, and run `sudo systemctl enable --now {' '.join(GATEWAY_UNITS)}`"
        )
    _store_settings(SETTINGS / "gateway.env", _read(SETTINGS / "gateway.env"))
    return _start(*GATEWAY_UNITS)


def start_sidecar(namespace: str, account: str, upstream: Address | None, *, tunnel: bool) -> tuple[SidecarUnit, int]:
    """Write the settings of a sidecar, and start it. Return its unit and its process ID."""
    existing = {path.stem.removeprefix("sidecar-"): _read(path) for path in SETTINGS.glob("sidecar-*.env")}
    unit = plan_sidecar(
        namespace, account, upstream, existing, lambda port: is_listening(Address("127.0.0.1", port)), tunnel=tunnel
    )
    _store_settings(SETTINGS / f"sidecar-{unit.instance}.env", unit.settings)
    return unit, _start(unit.name)


def _store_settings(path: Path, settings: str) -> None:
    """Extend a file to this text, and add the forward proxy of this command, because a unit inherits no variables."""
    proxy = ForwardProxy.read(os.environ)
    addition = with_variables(settings, _proxy_variables(proxy)).removeprefix(_read(path))
    if not addition:
        return
    SETTINGS.mkdir(exist_ok=True)
    # Lines are only added, so a full disk loses nothing. The file is not replaced, because it may be private.
    with path.open("a", encoding="utf-8", errors="surrogateescape") as file:
        if "@" in proxy.url:
            # The URL has a password. systemd reads the file as root.
            path.chmod(0o600)
        file.write(addition)
    if proxy.url:
        print_message(f"stored HTTPS_PROXY in {path}")


def _proxy_variables(proxy: ForwardProxy) -> dict[str, str]:
    """The values have no quotes, backslashes or line breaks, which systemd would interpret."""
    if not proxy.url:
        return {}
    values = {"HTTPS_PROXY": proxy.url, "NO_PROXY": ",".join(proxy.no_proxy.replace(",", " ").split())}
    return {name: quote(os.fsencode(value), safe="%:/@[],*") for name, value in values.items() if value}


def _read(path: Path) -> str:
    return (files.read(path) or b"").decode("utf-8", "surrogateescape")


async def wait_serving(pid: int, timeout: float) -> str:  # noqa: ASYNC109 - the result needs the last problem
    """Wait until a proxy has its configuration, and its application accepts requests. Return the problem, or ""."""
    problem, reported = "the proxy does not respond", False
    async with open_dependencies() as deps:
        with trio.move_on_after(timeout):
            while problem := await _find_problem(pid, deps):
                if not reported:
                    print_message(f"waiting: {problem}")
                reported = True
                await trio.sleep(POLL_INTERVAL)
    return problem


async def _find_problem(pid: int, deps: ProcessDependencies) -> str:
    try:
        (proxy,) = await find_proxies([str(pid)], hot_restart_directory(os.environ))
    except StartError as error:
        return str(error)
    async with client_of(deps, proxy) as client:
        try:
            await client.request("GET", "ready")
        except ServiceError as error:
            return unready_reason(error)
        try:
            return (await fetch_application_problem(client)).text
        except ServiceError as error:
            # Only a sidecar with an application has this page.
            return "" if error.status else str(error)
