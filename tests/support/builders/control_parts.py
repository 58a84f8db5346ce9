"""Small parts of a control plane, with defaults that the product does not have."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import trio

from meshd.app.control.explain import Explainer
from meshd.certs.local.issuer import LocalCertificates
from meshd.control.api.context import ApiContext, ApiLimits
from meshd.control.api.orders import CertificateOrders
from meshd.control.graph.builder import CallReports
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.intercepts.api import Intercepts
from meshd.control.peers.directory import DirectoryRoster
from meshd.control.peers.table import Peer, Peers
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.silent import SilentNodes
from meshd.control.sources.files import inline
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.control.subscribers import Subscribers
from meshd.protocol.messages.calls import ComparedNames
from tests.support.builders.instances import activity_of, inventory_of


async def _no_wait(_workload: object) -> None:
    await trio.lowlevel.checkpoint()


def make_nodes(wall_clock, **given) -> Nodes:
    """A registry that stores nothing, and accepts every service."""
    defaults = {
        "on_scope_gone": lambda _scope: None,
        "service_refusal": lambda _host: "",
        "silent": SilentNodes(Path("/nonexistent/silent.json"), wall_clock),
        "sites": PublishedSites(),
    }
    return Nodes(wall_clock, **defaults | given)


class Unused:
    """A part that the test must replace before anything uses it."""

    def __getattr__(self, name):
        raise AssertionError(f"this small control plane has no part with {name}")


class OpenGate:
    """A ``StaleGate`` that is always current."""

    def __init__(self) -> None:
        self.end_polls = Subscribers()

    def stale_source(self) -> bytes:
        return b""

    def confirms_roots(self, _caller) -> bool:
        return True

    async def poll(self, handler, request):
        return await handler(request)


class UncountedCalls(RecordedCallsApi):
    """Asks no proxy for its calls."""

    def header(self) -> bytes:
        return b""


def fixed_findings(find):
    """A ``FindingSource`` that never waits for an analysis."""

    async def current_findings():
        await trio.lowlevel.checkpoint()
        return find()

    return SimpleNamespace(analyzed_findings=find, current_findings=current_findings)


def make_explainer(documents, **given) -> Explainer:
    """An explainer without running proxies."""
    defaults = {
        "findings": tuple,
        "mesh": lambda: None,
        "work": inline,
        "clock": float,
        "authority": SimpleNamespace(trust_domain="cluster.local", bans=SimpleNamespace(identities=dict)),
        "nodes": make_nodes(float),
        "activity": SimpleNamespace(rows_of=lambda _name: (), instances=lambda _name: ()),
    }
    return Explainer(documents=documents, **defaults | given)


def make_api_context(state, wall_clock, *, containers=None, **given) -> ApiContext:
    """The context of a control plane without a store. The caller gives the CA, the publisher and the registry."""
    defaults = {
        **{name: Unused() for name in ("changer", "guards", "health", "explainer", "rotation")},
        **dict.fromkeys(("network", "review", "check_secrets", "notifier", "effects", "store_problem")),
        "limits": ApiLimits(),
        "store": "",
        "refusal": lambda _workload: "",
        "wait_ports_decided": _no_wait,
        "secrets": lambda _scope, _name: None,
        "services": ServiceMemory(state / "services.json"),
        "graph": CallReports(),
        "peers": Peers(DirectoryRoster(state / "peers", wall_clock), lambda: Peer("")),
        "ordered": CertificateOrders(LocalCertificates(state / "local-ca", wall_clock), None),
        "features": (),
        "calls": UncountedCalls(None, wall_clock, lambda: None, ComparedNames, Unused(), lambda: 0.0),
    }
    parts = defaults | given
    inventory = inventory_of(parts["nodes"], parts["graph"], wall_clock, containers=containers)
    activity = activity_of(parts["nodes"], parts["graph"], inventory, wall_clock)
    intercepts = Intercepts(
        inventory=inventory,
        separate_peers=None,
        **{name: parts[name] for name in ("access", "audit", "publisher", "nodes")},
    )
    own = {"inventory": inventory, "activity": activity, "intercepts": intercepts}
    return ApiContext(wall_clock=wall_clock, **own | parts)
