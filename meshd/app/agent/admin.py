"""The admin interface of the node agent: which workloads get an identity, and the state of each one. The interface never shows a key."""

from __future__ import annotations

from typing import Any

import attrs

from meshd.agent.node import NodeAgent
from meshd.certs.spiffe.svid import utc_text
from meshd.certs.workload_api.server import WorkloadApiServer
from meshd.net.access import PortAccess
from meshd.net.timers import Timers
from meshd.proxy.admin.server import (
    STATS,
    Action,
    AllowedHosts,
    Audience,
    Page,
    PageServer,
    json_page,
    metrics_page,
    ready_page,
)
from meshd.telemetry.metrics.process import count_bugs
from meshd.telemetry.metrics.prometheus import Registry


def admin_server(agent: NodeAgent, server: WorkloadApiServer, timers: Timers, access: PortAccess) -> PageServer:
    """The server. It also responds at the machine's own addresses, because probes of a container use them."""
    registry = _metrics_registry(agent, server)
    pages = PageServer(
        {
            "/ready": Action(lambda _query: ready_page(agent.waiting_for())),
            "/entries": Action(lambda _query: _entries_page(agent)),
            STATS: Action(lambda _query: metrics_page(registry)),
        },
        timers,
        names=AllowedHosts(addresses=True),
    )
    pages.audience = Audience(access)
    return pages


def _entries_page(agent: NodeAgent) -> Page:
    snapshot = agent.snapshot
    rows: list[dict[str, Any]] = []
    for entry in snapshot.entries:
        identity = snapshot.identities.get(entry.name)
        rows.append(
            {
                "entry": entry.name,
                "identity": entry.spiffe_id,
                "selectors": {name: values for name, values in attrs.asdict(entry.selectors).items() if values},
                "hint": entry.hint,
                "expires": utc_text(identity.not_after) if identity is not None else "",
                "serial": identity.serial if identity is not None else "",
            }
        )
    return json_page({"node": agent.node, "entries": rows})


def _metrics_registry(agent: NodeAgent, server: WorkloadApiServer) -> Registry:
    registry = Registry()
    count_bugs(registry)
    for name, text, source in (
        ("ready", "1 when workloads can get their identities, else 0.", lambda: not agent.waiting_for()),
        (
            "entries",
            "Number of identities available to workloads on this machine.",
            lambda: len(agent.snapshot.entries),
        ),
        ("certificates", "Number of certificates that the agent has for them.", lambda: len(agent.snapshot.identities)),
        (
            "first_expiry_seconds",
            "Time when the first of these certificates expires, in seconds since 1970; 0 without certificates.",
            agent.first_expiry,
        ),
        ("connections", "Number of connected workloads.", lambda: server.connections),
    ):
        registry.gauge(f"meshd_agent_{name}", text).labels().follow(source)
    return registry
