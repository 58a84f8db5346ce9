"""At an inbound port without a declared protocol, no connection gets past a policy for requests as TCP."""

from __future__ import annotations

import json

import attrs
import pytest

from meshd.envoy.patches.resources import apply_patches
from meshd.envoy.resources import LISTENERS
from meshd.protocol.snapshot.envoy import MANAGER, EnvoyPatch, EnvoyPatches, ListenerCondition
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    Authorization,
    Compression,
    ExternalAuthorization,
    HeaderPolicies,
    HeaderRule,
    RateLimit,
    RateLimits,
    TokenRule,
    TokenRules,
)
from meshd.protocol.snapshot.matches import Direction, HeaderOperations
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND
from tests.support.builders.compiled import compiled
from tests.support.builders.resources import app_service, resource
from tests.support.mesh.proxies import SIDECAR
from tests.support.servers.envoy import translated

UNDECLARED, DECLARED = 9080, 5432
SERVICE = app_service("web", f"{{port: {UNDECLARED}, name: web}}, {{port: {DECLARED}, name: tcp}}")
STRICT = resource("PeerAuthentication", "default", "{mtls: {mode: STRICT}}")


def tcp_ports(text: str, *, spec=None, patch=None) -> set[int]:
    """The inbound ports at which a client that has not begun with its own TLS can get a chain for TCP."""

    def with_filter(chain):
        has_filter = chain.http is not None and spec is not None
        return attrs.evolve(chain, http=attrs.evolve(chain.http, filters=(spec,))) if has_filter else chain

    snapshot = compiled(text, attrs.evolve(SIDECAR, app_ports=(UNDECLARED, DECLARED)))
    inbound = next(each for each in snapshot.listeners if each.name == VIRTUAL_INBOUND).map_chains(with_filter)
    snapshot = attrs.evolve(snapshot, listeners=(inbound,), envoy=patch and EnvoyPatches((patch,)))
    resources, omitted = translated(snapshot, "/run"), []
    if patch is not None:
        resources = apply_patches(resources, snapshot, omitted.append, {}, {}).resources
    listener, *_counters = json.loads(resources.others[LISTENERS].body)["resources"]
    ports = {
        chain["filter_chain_match"].get("destination_port", 0)
        for chain in listener["filter_chains"]
        if "transport_socket" in chain or chain["filter_chain_match"].get("transport_protocol") != "tls"
        if chain["filters"] and chain["filters"][-1]["name"] != MANAGER
    } & {0, UNDECLARED, DECLARED}
    assert patch is None or any(f"only HTTP at port {UNDECLARED}" in report.problem for report in omitted) == (
        UNDECLARED not in ports
    )
    return ports


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("mode", ["", STRICT], ids=["permissive", "strict"])
def test_filters(mode: str) -> None:
    for spec in (
        TokenRules((TokenRule("a", keys="{}"),)),
        ExternalAuthorization("a", ()),
        RateLimits((RateLimit("a", 0, 1, 1, 1),)),
        AccessLists((AccessList("a", by="request.headers[a]"),)),
        HeaderPolicies((HeaderRule("a", 0, request=HeaderOperations(("x-user",))),)),
    ):
        assert tcp_ports(SERVICE + mode, spec=spec) == {DECLARED}, spec
    for spec in (
        Authorization(),
        AccessLists((AccessList("a"),)),
        HeaderPolicies((HeaderRule("a", 0, compression=Compression()),)),
    ):
        assert tcp_ports(SERVICE + mode, spec=spec) == {0, UNDECLARED, DECLARED}, spec


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("changes", "ports"),
    [
        ({}, {DECLARED}),
        ({"apply_to": "HTTP_ROUTE"}, {DECLARED}),
        ({"listener": ListenerCondition(port=UNDECLARED)}, {0, DECLARED}),
        ({"protects": False}, {0, UNDECLARED, DECLARED}),
        ({"directions": (Direction.OUTBOUND,)}, {0, UNDECLARED, DECLARED}),
    ],
)
def test_patches(changes, ports) -> None:
    patch = attrs.evolve(EnvoyPatch("a", "a", "HTTP_FILTER", "INSERT_FIRST", '{"name": "login"}'), **changes)
    assert tcp_ports(SERVICE, patch=patch) == ports
