"""The metrics of the sidecar and its application on one page of the health port.

The page is for a Prometheus outside of the mesh, which reads only one page per pod. Source: ``handleStats`` of Istio's
``pilot-agent``.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from meshd.errors import ConfigError, MeshdError
from meshd.net.address import Address
from meshd.protocol.snapshot.root import Probe
from meshd.proxy.admin.server import Action, Page, Query

if TYPE_CHECKING:
    from meshd.app.process.runtime import ProcessDependencies

METRICS_TIMEOUT: Final = 10.0
"""Seconds for each of the two. Source: Prometheus' ``scrape_timeout``."""
MAX_METRICS_SIZE: Final = 32 * 1024 * 1024
"""Maximum bytes of the application's metrics. The rest is left out."""
METRICS_PATH: Final = "/stats/prometheus"
METRICS_TYPE: Final = "text/plain; version=0.0.4"


def parse(text: str) -> Probe:
    """Parse ``8080/metrics``.

    Raises:
        ConfigError: it is not valid.
    """
    port, _, path = text.partition("/")
    if not (port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise ConfigError(f"{port!r} is not a port: expected PORT/PATH, as in 8080/metrics")
    return _metrics_probe(int(port), f"/{path}")


def pages(application: Probe, stats: Address | None, deps: ProcessDependencies) -> Mapping[str, Action]:
    """The additional pages of the health port. ``stats``: the sidecar's own metrics."""
    proxy_probes = () if stats is None else (_metrics_probe(stats.port, METRICS_PATH),)
    return {METRICS_PATH: Action(partial(_merged_metrics, (*proxy_probes, application), deps))}


def _metrics_probe(port: int, path: str) -> Probe:
    return Probe("http", "127.0.0.1", port, path, (("accept", METRICS_TYPE),))


async def _merged_metrics(probes: tuple[Probe, ...], deps: ProcessDependencies, _query: Query) -> Page:
    pages: list[bytes] = []
    for each in probes:
        reason = f"no response within {METRICS_TIMEOUT:g} s"
        try:
            with trio.move_on_after(METRICS_TIMEOUT):
                pages += await _fetch(each, deps)
                continue
        except (MeshdError, ValueError) as error:
            reason = str(error)
        pages.append(f"# the metrics at port {each.port} are missing: {reason}\n".encode())
    return Page(pages, content_type=f"{METRICS_TYPE}; charset=utf-8")


async def _fetch(probe: Probe, deps: ProcessDependencies) -> list[bytes]:
    # Loaded only when the application has metrics.
    from meshd.net.clients.dialer import Dialer
    from meshd.proxy.health.probes import fetch, request_of

    address = Address(probe.host, probe.port)
    connection = await Dialer(deps.network, deps.resolver, METRICS_TIMEOUT).connect(address.host, address.port)
    head, body = await fetch(connection, request_of(probe, address), MAX_METRICS_SIZE)
    if head.status != 200:
        raise ConfigError(f"status {head.status}")
    return body if not body or body[-1].endswith(b"\n") else [*body, b"\n"]
