"""``meshd cert list``: the certificates that gateways of this machine or the control plane order themselves."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from meshd.app.process.runtime import open_dependencies
from meshd.cli.clients.control import hot_restart_directory, query_control_plane, resolve_control_plane
from meshd.cli.clients.proxy import Proxy, certificate_rows, client_of, find_proxies
from meshd.cli.clients.runner import map_concurrently, run_async
from meshd.errors import StartError
from meshd.net.clients.service import ServiceError

PAGE = "acme"
"""The page of a gateway's admin interface. Gateways without automatic certificates do not have it."""
FIELDS = ("host", "expires", "renewal", "state", "error", "cause", "failed", "next_attempt")
"""The fields of a row; "" for an unknown one."""


def complete_row(row: Mapping[str, Any], ordered_by: str) -> dict[str, str]:
    """A row with all fields. ``ordered_by``: the gateway or the control plane."""
    return {**{name: str(row.get(name) or "") for name in FIELDS}, "ordered_by": ordered_by}


def rows_of_page(page: bytes, proxy: str) -> Iterator[dict[str, str]]:
    """The rows of one gateway. Other pages have none."""
    return (complete_row(row, proxy) for row in certificate_rows(page))


async def _fetch_gateway_rows(names: Sequence[str]) -> list[dict[str, str]]:
    async def fetch(proxy: Proxy) -> list[dict[str, str]]:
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


def _fetch_control_rows(control: str) -> list[dict[str, str]]:
    service = resolve_control_plane(control, fallback_hint="start a gateway with --acme")
    rows = query_control_plane(service, tuple[dict[str, str], ...], "certificates")
    return [complete_row(row, "control plane") for row in rows]


def list_certificates(names: Sequence[str], control: str = "") -> list[dict[str, str]]:
    """The automatic certificates of the control plane, and of the gateways on this machine.

    Args:
        names: Gateways, or addresses of their admin interfaces. Then the control plane is not asked.
        control: As for ``resolve_control_plane``. Then no gateways are asked.

    Raises:
        StartError: there is neither a control plane nor a proxy, or it does not respond.
    """
    if names:
        rows = run_async(_fetch_gateway_rows, names)
    elif control:
        rows = _fetch_control_rows(control)
    else:
        rows, errors = [], []
        for fetch in (partial(_fetch_control_rows, ""), partial(run_async, _fetch_gateway_rows, ())):
            try:
                rows += fetch()
            except StartError as error:
                errors.append(error)
        if len(errors) > 1:
            raise errors[1]
    return sorted(rows, key=lambda row: (row["host"], row["ordered_by"]))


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
