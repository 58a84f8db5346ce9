"""``meshd cert list`` and ``retry``: the certificates that gateways of this machine or the control plane order themselves."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlencode

from meshd.app.pem import read_pem
from meshd.app.process.runtime import open_dependencies
from meshd.app.project import find_project
from meshd.app.state import state_home
from meshd.certs.acme.records import ORDERING
from meshd.certs.local.issuer import LOCAL_CA, ROOT_FILE
from meshd.certs.local.trust import SAVED_ROOT, trust_text
from meshd.cli.clients.control import query_control_plane, resolve_control_plane
from meshd.cli.clients.meshes import has_default_control_plane, hot_restart_directory
from meshd.cli.clients.proxy import AdminEndpoint, certificate_rows, client_of, find_proxies
from meshd.cli.clients.runner import map_concurrently, run_async
from meshd.cli.output import print_message
from meshd.errors import StartError
from meshd.net.clients.service import ServiceError
from meshd.protocol.messages.operator import OrderHosts
from meshd.unknown import Unknown, UnknownResult

T = TypeVar("T")

PAGE = "acme"
"""The page of a gateway's admin interface. Gateways without automatic certificates do not have it."""
FIELDS = ("host", "expires", "renewal", "state", "error", "cause", "failed", "next_attempt", "root", "root_file")
"""The fields of a row; "" for an unknown one."""
POLL_INTERVAL = 0.5
"""Seconds between two questions about an order."""


def complete_row(row: Mapping[str, Any], ordered_by: str) -> dict[str, str]:
    """A row with all fields. ``ordered_by``: the gateway or the control plane."""
    fields = {name: str(row.get(name) or "") for name in FIELDS}
    return {**fields, "issuer": str(row.get("issuer") or "ACME"), "ordered_by": ordered_by}


def trust_instructions(row: Mapping[str, str]) -> str:
    """How clients on this machine trust the local CA of a row."""
    path, introduction = row["root_file"], "Clients must trust its root once:"
    # With sudo or in a container, the user's clients cannot read the file.
    if not _has_content(Path(path), row["root"]) or {"SUDO_USER", "MESHD_CONTAINER"} & os.environ.keys():
        path = SAVED_ROOT
        introduction = f"Save its root with `meshd cert local-ca > {path}`, and let clients trust it once:"
    return f"{introduction}\n{trust_text(row['root'], path, sys.platform)}"


def _has_content(path: Path, text: str) -> bool:
    """The control plane may run on another machine, or as another user."""
    try:
        return path.stat().st_uid == os.getuid() and read_pem(path) == text
    except OSError:
        return False


def rows_of_page(page: bytes, proxy: str) -> Iterator[dict[str, str]]:
    """The rows of one gateway. Other pages have none."""
    return (complete_row(row, proxy) for row in certificate_rows(page))


async def _fetch_gateway_rows(names: Sequence[str]) -> list[dict[str, str]]:
    async def fetch(proxy: AdminEndpoint) -> list[dict[str, str]]:
        async with client_of(deps, proxy) as client:
            try:
                return list(rows_of_page((await client.request("GET", PAGE)).body, str(proxy)))
            except ServiceError as error:
                if error.status != 404:
                    raise StartError(str(error)) from error
                return []

    async with open_dependencies() as deps:
        proxies = await find_proxies(names, hot_restart_directory(os.environ))
        return [row for rows in await map_concurrently(proxies, fetch) for row in rows]


def list_control_certificates(control: str) -> list[dict[str, str]]:
    """The automatic certificates of the control plane."""
    service = resolve_control_plane(control, fallback_hint="start a gateway with --acme")
    rows = query_control_plane(service, tuple[dict[str, str], ...], "certificates")
    return [complete_row(row, "control plane") for row in rows]


def _warn(reason: Unknown) -> None:
    print_message(f"warning: {reason}")


def list_certificates(
    names: Sequence[str], control: str = "", on_unknown: Callable[[Unknown], None] = _warn
) -> list[dict[str, str]]:
    """The automatic certificates of the control plane, and of the gateways on this machine.

    Args:
        names: Gateways, or addresses of their admin interfaces. Then the control plane is not asked.
        control: As for ``resolve_control_plane``. Then no gateways are asked.
        on_unknown: Gets the reason if only the gateways respond.

    Raises:
        StartError: there is neither a control plane nor a proxy, or it does not respond.
    """
    rows = _ask_all(names, control, list_control_certificates, partial(run_async, _fetch_gateway_rows), on_unknown)
    return sorted(rows, key=lambda row: (row["host"], row["ordered_by"]))


def find_local_roots(gateway: str, control: str) -> dict[str, str]:
    """The roots of the local CAs in use, each with its owner. If none is, those in this user's state directories.

    Raises:
        StartError: the named gateway or control plane does not respond.
    """
    is_named = bool(gateway or control)
    rows: list[dict[str, str]] = []
    with nullcontext() if is_named else suppress(StartError):
        rows = list_certificates([gateway] if gateway else (), control)
    roots = {row["root"]: row["ordered_by"] for row in rows if row["root"]}
    if roots or is_named:
        return roots
    home = state_home(os.environ)
    # All projects share the root in the second directory.
    for state in (home / "control", home) if find_project(os.environ) is None else (home,):
        with suppress(OSError):
            roots[read_pem(state / LOCAL_CA / ROOT_FILE)] = str(state / LOCAL_CA)
    return roots


def _ask_all(
    names: Sequence[str],
    control: str,
    ask_control: Callable[[str], list[T]],
    ask_gateways: Callable[[Sequence[str]], list[T]],
    on_unknown: Callable[[Unknown], None] = _warn,
) -> list[T]:
    if names or control:
        return ask_gateways(names) if names else ask_control(control)
    if not has_default_control_plane():
        return ask_gateways(())
    try:
        local = ask_gateways(())
    except StartError:
        local = []
    try:
        return [*ask_control(""), *local]
    except StartError as error:
        # An empty result would say that there are no automatic certificates.
        if not local or isinstance(error, UnknownResult):
            raise
        on_unknown(Unknown(str(error), "its certificates are missing here; `meshd check` shows why"))
        return local


def retry_orders(hosts: Sequence[str], names: Sequence[str], control: str) -> list[str]:
    """Repeat the failed orders of these hosts, or else of all. Returns their hosts. See ``list_certificates``."""

    def ask_control(control: str) -> list[str]:
        service = resolve_control_plane(control, fallback_hint="start a gateway with --acme")
        request = OrderHosts(tuple(hosts))
        return list(query_control_plane(service, OrderHosts, "certificates/retry", request).hosts)

    return _ask_all(names, control, ask_control, partial(run_async, _retry_at_gateways, hosts))


async def _retry_at_gateways(hosts: Sequence[str], names: Sequence[str]) -> list[str]:
    async def retry(proxy: AdminEndpoint) -> tuple[str, ...]:
        async with client_of(deps, proxy) as client:
            try:
                path = f"{PAGE}/retry?{urlencode({'hosts': ','.join(hosts)})}"
                return (await client.fetch_json(OrderHosts, path, body=b"")).hosts
            except ServiceError as error:
                if error.status != 404:
                    raise StartError(str(error)) from error
                return ()

    async with open_dependencies() as deps:
        proxies = await find_proxies(names, hot_restart_directory(os.environ))
        return [host for retried in await map_concurrently(proxies, retry) for host in retried]


def is_unfinished(row: Mapping[str, str]) -> bool:
    """Whether the order of a host is in progress, or has not begun."""
    return row["state"] == ORDERING or not (row["expires"] or row["error"])


def wait_for_orders(
    fetch: Callable[[], list[dict[str, str]]], is_open: Callable[[Mapping[str, str]], bool], timeout: float
) -> list[dict[str, str]]:
    """Fetch rows until no order is in progress and no row ``is_open``, or until the timeout. Returns the last rows."""
    for _ in range(int(timeout / POLL_INTERVAL)):
        rows = fetch()
        if not any(is_unfinished(row) or is_open(row) for row in rows):
            return rows
        time.sleep(POLL_INTERVAL)  # noqa: TID251 - a one-shot command has no event loop here
    return fetch()


def error_explanation(row: Mapping[str, Any]) -> str:
    """The last error of a host with its cause, for people; "" without an error."""
    if not row["error"]:
        return ""
    lines = [f"{row['host']}: {row['error']}"]
    if row["cause"]:
        lines.append(f"  -> {row['cause']}")
    if row["next_attempt"]:
        lines.append(f"  -> the next attempt is at {row['next_attempt']}")
    return "\n".join(lines)
