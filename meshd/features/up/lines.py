"""Converts the output of processes to the lines of ``meshd up``. Pure."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from meshd.app.project import STORE
from meshd.app.proxy.auto_upstream import EXPOSED_FIELD, LISTENS_FIELD, NO_PORT, OTHER_PORTS_FIELD, PROTOCOL_FIELD
from meshd.app.proxy.command import has_own_proxy
from meshd.app.proxy.port_choice import PortProtocol
from meshd.features.up.plan import Layout, host_of
from meshd.net.address import Address
from meshd.text import printable

_ESCAPE_SEQUENCE: Final = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)?|[ -/]*[0-~])")
"""CSI, OSC and all others (ECMA-48)."""
_COLOUR: Final = re.compile(r"\x1b\[[0-9;:]*m")
_LINE_START: Final = re.compile(r"\r|\x1b\[[01]?G")
_LINE_ERASURE: Final = re.compile(r"(?:\r|\x1b\[[01]?G)\x1b\[0?K|\x1b\[2K")
RESET: Final = "\x1b[0m"
_CONFIGURATION_LOGGERS: Final = frozenset({"meshd.app.control.changes", "meshd.app.findings"})
"""They tell what has become of the user's files."""
_WITHOUT_URL: Final = {
    PortProtocol.HTTP2: "HTTP/2 only, as for gRPC",
    PortProtocol.TLS: "TLS",
    PortProtocol.TCP: "plain TCP",
    PortProtocol.UNKNOWN: "no answer to HTTP yet",
}
_COMMON_FIELDS: Final = frozenset({"time", "level", "logger", "message", "configuration", "traceback"})


def clean_line(line: str, *, colour: bool) -> str:
    """What a terminal would show of a line. A process must not move the cursor, or erase the output of the others."""

    def keep_colour(match: re.Match[str]) -> str:
        return match[0] if colour and _COLOUR.fullmatch(match[0]) else ""

    # A progress bar overwrites its line.
    parts = _LINE_START.split(_LINE_ERASURE.split(line)[-1])
    versions = [_ESCAPE_SEQUENCE.sub(keep_colour, part).rstrip() for part in parts]
    visible = [version for version in versions if _COLOUR.sub("", version)]
    if not visible:
        return ""
    return visible[-1] + RESET if "\x1b" in visible[-1] else visible[-1]


def is_progress(text: str) -> bool:
    """Whether a text without a line end is a spinner or a progress bar, which its process will overwrite."""
    return _LINE_START.search(text) is not None


def is_notable(record: Mapping[str, Any]) -> bool:
    """Whether a line of meshd's JSON log is shown without ``--verbose``."""
    # Unlike a request, such a connection gets no response that tells the reason.
    is_denied = record.get("reason") == "denied"
    return is_denied or record["level"] not in {"debug", "info"} or record.get("logger") in _CONFIGURATION_LOGGERS


def format_record(record: Mapping[str, Any]) -> str:
    """A line of meshd's JSON log as text."""
    text = str(record["message"])
    if lacks_port(record):
        # That is no fault in a Procfile, which also has workers.
        return "it listens at no port for requests"
    # A finding already names its level.
    if record["level"] != "info" and record["level"] not in text.lower().split()[:3]:
        text = f"{record['level']}: {text}"
    fields = ", ".join(f"{name}: {value}" for name, value in record.items() if name not in _COMMON_FIELDS)
    line = printable(f"{text} ({fields})" if fields else text)
    return f"{line}\n{record['traceback']}" if "traceback" in record else line


def variable_notes(environ: Mapping[str, str], wanted: Mapping[str, int], ports: Mapping[str, int]) -> Iterator[str]:
    """The lines about variables of the user that have another effect than expected."""
    if has_own_proxy(environ):
        yield "http_proxy is already set, so http://NAME/ does not lead to the mesh: use $MESH_NAME_URL"
    for service, port in ports.items() if environ.get("PORT") else ():
        if port != wanted[service]:
            yield f"port {wanted[service]} is in use, so {service} gets PORT={port}"


def welcome_lines(layout: Layout, console_link: str) -> str:
    """The announcement of a mesh that is ready."""
    lines = [f"the mesh runs with mutual TLS, and watches ./{STORE} for YAML files; its console is at {console_link}"]
    lines += layout.notes
    for entry in layout.excluded:
        command = f"meshd run --service {entry.service} --upstream auto -- sh -c {shlex.quote(entry.command)}"
        lines.append(f"start {entry.name} in another terminal: {command}")
    return "\n".join(lines)


class OwnAddress(NamedTuple):
    """The address at which an application listens, and whether other machines can reach its port."""

    address: Address
    is_exposed: bool
    protocol: PortProtocol
    other_ports: str = ""


def own_address(record: Mapping[str, Any]) -> OwnAddress | None:
    """The address that a line of a sidecar's JSON log announces."""
    if LISTENS_FIELD not in record:
        return None
    address, protocol = Address.parse(record[LISTENS_FIELD]), PortProtocol(record[PROTOCOL_FIELD])
    return OwnAddress(address, record[EXPOSED_FIELD], protocol, record.get(OTHER_PORTS_FIELD, ""))


def lacks_port(record: Mapping[str, Any]) -> bool:
    """Whether a line of a sidecar's JSON log says that the application has had no port for some time."""
    return bool(record["message"] == NO_PORT)


def url_of(service: str, own: OwnAddress, gateway_port: int) -> str:
    """The address of a process at the gateway; "" if a browser cannot open it."""
    return "" if own.protocol in _WITHOUT_URL else f"http://{host_of(service)}:{gateway_port}/"


def address_line(service: str, own: OwnAddress, gateway_port: int) -> str:
    """The announcement of a process that listens."""
    port = own.address.port
    others = f"; it also listens at {own.other_ports}" if own.other_ports else ""
    if own.protocol in _WITHOUT_URL:
        place = f"port {port}, open to the network" if own.is_exposed else str(own.address)
        return f"{service} listens at {place} ({_WITHOUT_URL[own.protocol]}; this address bypasses the mesh){others}"
    direct = f"port {port} is open to the network, and" if own.is_exposed else f"address {own.address}"
    return f"{service} is at {url_of(service, own, gateway_port)} (its own {direct} bypasses the mesh){others}"
