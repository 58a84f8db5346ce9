"""Values that clients choose do not make a replay compile more."""

from __future__ import annotations

from collections.abc import Callable
from unittest.mock import patch

import attrs
import pytest

from meshd.analysis.explain import config
from meshd.analysis.traffic import search
from meshd.analysis.traffic.comparison import compare
from meshd.analysis.traffic.narrowing import Narrowing
from meshd.analysis.traffic.proposals.registry import Gaps, propose
from meshd.analysis.traffic.simulation import Callers
from meshd.protocol.messages.calls import CallKind
from tests.support.builders.resources import joined, resource
from tests.support.builders.traffic import (
    GET,
    HOST,
    INGRESS,
    PAGE,
    SERVICES,
    THROUGH_INGRESS,
    configuration,
    recorded,
    service,
)

MESH = joined(SERVICES, INGRESS.replace("shop.example.com", "'*.example.com'"))
DENIAL = resource(
    "AuthorizationPolicy",
    "all",
    "{action: DENY, rules: [{to: [{operation: {methods: [PUT], ports: ['9080', '443']}}]}]}",
    namespace="istio-system",
)
AT_GATEWAY = CallKind("", 443, "", "GET", "/api/a", gateway="istio-system/istio-ingressgateway", status=200)
CHOSEN: dict[str, Callable[[str], CallKind]] = {
    "host from a sidecar": lambda word: attrs.evolve(GET, host=f"{word}.test"),
    "short host from a sidecar": lambda word: attrs.evolve(GET, host=word),
    "host without a sidecar": lambda word: attrs.evolve(GET, caller="", host=f"{word}.test"),
    "host behind a gateway": lambda word: attrs.evolve(THROUGH_INGRESS, host=f"{word}.example.com"),
    "host at a gateway": lambda word: attrs.evolve(AT_GATEWAY, service=f"{word}.example.com"),
    "unknown host at a gateway": lambda word: attrs.evolve(AT_GATEWAY, service=f"{word}.test", status=404),
    "external host": lambda word: CallKind(f"{word}.test", 80, PAGE, "GET", "/", status=200),
    "external port": lambda word: CallKind("external.test", 1000 + len(word), PAGE),
    "method": lambda word: attrs.evolve(GET, method=word.upper()),
    "path": lambda word: attrs.evolve(GET, path=f"/{word}/*"),
    "header": lambda word: attrs.evolve(GET, headers=(("x-tenant", word),)),
    "claim": lambda word: attrs.evolve(GET, claims=(("iss", "a"), ("sub", word))),
}


def replay(kinds: list[CallKind]) -> None:
    assert not compare(configuration(MESH), configuration(MESH, DENIAL), recorded(*kinds)).unevaluated


def proposal(kinds: list[CallKind]) -> None:
    propose("policies", configuration(MESH), recorded(GET, *kinds), "", Gaps())


@pytest.mark.slow
@pytest.mark.parametrize("run", [replay, proposal])
@pytest.mark.parametrize("name", CHOSEN)
def test_more_values_compile_nothing_more(name: str, run: Callable[[list[CallKind]], None]) -> None:
    def compilations(count: int) -> tuple[int, int]:
        with (
            patch.object(config, "compile_snapshot", wraps=config.compile_snapshot) as snapshots,
            patch.object(search, "route_choice", wraps=search.route_choice) as choices,
        ):
            run([CHOSEN[name]("q" * length) for length in range(1, count + 1)])
        return snapshots.call_count, choices.call_count

    assert compilations(6) == compilations(2)


@pytest.mark.slow
def test_the_sidecar_of_each_caller_is_compiled_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config, "MAX_CACHED_SNAPSHOTS", 3)

    def compilations(*paths: str) -> int:
        with patch.object(config, "compile_snapshot", wraps=config.compile_snapshot) as snapshots:
            replay([attrs.evolve(GET, caller=f"{PAGE}-{number}", path=path) for path in paths for number in range(4)])
        return snapshots.call_count

    assert compilations("/a", "/b", "/c", "/d") == compilations("/a", "/b")


def test_an_asterisk_in_a_host_header_selects_no_other_service() -> None:
    mesh = configuration(SERVICES, service("other"))
    part = Narrowing(mesh, Callers(mesh)).to([attrs.evolve(GET, host="*")])
    assert list(part.config.mesh.by_host) == [HOST]
