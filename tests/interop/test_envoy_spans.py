"""meshd sends the spans that a real Envoy sends: names, tags, error state and parents, for ``agreement/spans.py``."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from meshd.envoy.grpc import CLUSTER_SUFFIX
from tests.interop.agreement.results import MAX_REPETITIONS
from tests.interop.agreement.spans import PROXIES, Proxy, by_envoy, by_meshd, envoy_input
from tests.support.servers.records import Records, records_path

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

GATEWAY_ID = "router~~edge.istio-system~istio-system.svc.cluster.local"
SIDECAR_ID = "sidecar~10.0.0.5~shop-v1.default~default.svc.cluster.local"


def comparable(ours: dict[str, str], theirs: dict[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """Two spans without the differences of docs/reference/differences-from-envoy.md."""
    # Envoy's names of clusters are those for statistics, and it has an empty tag for an unknown zone.
    theirs = {name: value.replace(";", "").removesuffix(CLUSTER_SUFFIX) for name, value in theirs.items() if value}
    ignored = {"grpc.status", "grpc.timeout", "error.message", "upstream_address"} - theirs.keys()
    if "grpc.status_code" in ours.keys() - theirs.keys() and theirs["http.status_code"] != "0":
        # The server has sent no gRPC status.
        assert ours["grpc.status_code"] != "0"
        ignored |= {"grpc.status_code", "error", "@failed"}
    if ours["@name"].startswith("router ") and "http.url" not in ours:
        # The masked URL is a custom tag in Envoy, so the spans of attempts have it too.
        ignored.add("http.url")
    if theirs.get("error"):
        theirs["@failed"] = "True"
    if "upstream_address" not in ours:
        # Envoy has responded before it read the body.
        ignored.add("request_size")
    ours, theirs = ({name: value for name, value in each.items() if name not in ignored} for each in (ours, theirs))
    return ours, theirs


def differences(meshd: dict[str, list[dict]], envoy: dict[str, list[dict]]) -> Iterator[str]:
    for call, spans in meshd.items():
        if not spans or len(spans) != len(envoy[call]):
            yield f"{call}: meshd has {[each['@name'] for each in spans]}, Envoy {[each['@name'] for each in envoy[call]]}"
            continue
        ordered = (sorted(each, key=lambda span: span["@parent"]) for each in (spans, envoy[call]))
        for ours, theirs in map(comparable, *ordered):
            for name in sorted(ours.keys() | theirs.keys()):
                if ours.get(name) != theirs.get(name):
                    yield f"{call}: {name} of {ours['@name']!r}: meshd {ours.get(name)!r}, Envoy {theirs.get(name)!r}"


def to_record(calls: dict[str, list[dict]]) -> dict[str, object]:
    """Each distinct tag is stored once, and a span is a list of their numbers."""
    tags = sorted({f"{name}={value}" for spans in calls.values() for span in spans for name, value in span.items()})
    numbered = {
        call: [sorted(tags.index(f"{name}={value}") for name, value in span.items()) for span in spans]
        for call, spans in calls.items()
    }
    return {"tags": dict(enumerate(tags)), "calls": numbered}


def from_record(tags, calls) -> dict[str, list[dict]]:
    return {call: [dict(tags[at].split("=", 1) for at in span) for span in spans] for call, spans in calls.items()}


@pytest.fixture(scope="module")
def records(tmp_path_factory) -> Iterator[Records]:
    folder = tmp_path_factory.mktemp("inputs")
    found = Records(records_path("spans"), {str(each): envoy_input(each, folder) for each in PROXIES})
    yield found
    found.save()


@pytest.mark.parametrize("source", ["recorded", pytest.param("live", marks=pytest.mark.long)])
@pytest.mark.parametrize("proxy", PROXIES, ids=str)
def test_meshd_sends_the_spans_of_envoy(records: Records, proxy: Proxy, source: str, tmp_path_factory) -> None:
    meshd, record = by_meshd(proxy), records.results.get(str(proxy))
    # Kiali finds a workload by the third part.
    names = {span["node_id"] for spans in meshd.values() for span in spans if span["@parent"] == "caller"}
    assert names == {GATEWAY_ID if proxy.role == "gateway" else SIDECAR_ID}
    if source == "recorded" and record and not any(differences(meshd, from_record(**record))):
        return
    # Envoy runs in real time, and a busy machine can be late.
    for _ in range(MAX_REPETITIONS):
        envoy = by_envoy(proxy, tmp_path_factory.mktemp("envoy"))
        if not (found := list(differences(meshd, envoy))):
            break
    assert found == []
    records.results[str(proxy)] = to_record(envoy)


@pytest.mark.long
def test_the_records_are_current(records: Records) -> None:
    assert records.missing == [], "CI needs a real Envoy for these proxies. Record them: see docs/develop/tests.md"
