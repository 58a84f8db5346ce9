"""What validation accepts, compiles and runs: for any document, whatever strangers write into it."""

from __future__ import annotations

import json
import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.analysis.analyzers.registry import analyze
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.policy.chain import build_connection_filters, build_filters
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.encoder import encode
from meshd.proxy.http.router import Router
from tests.config.strategies import BASE, SPECS
from tests.support.builders.documents import accepted_documents

DOCUMENT = st.sampled_from(sorted(SPECS)).flatmap(
    lambda kind: st.tuples(SPECS[kind][1], st.sampled_from(["gw", "one", "two"])).map(
        lambda made: {"apiVersion": SPECS[kind][0], "kind": kind, "metadata": {"name": made[1]}, "spec": made[0]}
    )
)
SCOPES = (
    ProxyAttributes(labels=(("app", "reviews"),), app_ports=(9080,), address="10.0.0.1"),
    ProxyAttributes(kind="gateway", labels=(("istio", "ingressgateway"),)),
)


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(st.lists(DOCUMENT, min_size=1, max_size=4))
def test_what_is_accepted_runs(written: list[dict[str, Any]]) -> None:
    documents = accepted_documents(BASE)
    for value in written:
        documents += accepted_documents(json.dumps(value))
    analyze(documents)
    mesh = Mesh.of(documents)
    context = FilterContext(rng=random.Random(1))
    for scope in SCOPES:
        snapshot = compile_snapshot(mesh, scope)
        router = Router.compile(snapshot.route_tables)
        for entry in router.entries():
            build_filters(entry.route.filters, context)
        for listener in snapshot.listeners:
            assert len({chain.match for chain in listener.chains}) == len(listener.chains)
            for chain in listener.chains:
                build_connection_filters(chain.filters, context)
                if chain.http is not None:
                    build_filters(chain.http.filters, context)
        encoded = encode(snapshot)
        assert decode(encoded.manifest, encoded.parts.__getitem__) == snapshot
