"""Recorded calls from the proxies to the answer for an operator."""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.app.control.traffic import evaluate
from meshd.config.model.mesh import MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import ConfigError
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.operator import SentText
from meshd.protocol.messages.proxy import read
from meshd.testing import Mesh
from tests.support.builders.documents import documents
from tests.support.builders.traffic import GET, HOST, SERVICES, configuration, policy, routes

CALLS = (RecordedCalls(GET, 100, 1.0, 2.0),)
REVIEWS = ProxyAttributes(labels=(("app", "reviews"),))


def answered(
    asked: TrafficRequest,
    *silent: ProxyAttributes,
    calls: tuple[RecordedCalls, ...] = CALLS,
    clock: Callable[[], float] = float,
) -> TrafficResponse:
    return read(TrafficResponse, evaluate(calls, silent, asked, MeshConfiguration.of(documents(SERVICES)), clock=clock))


def test_the_effect_of_new_resources() -> None:
    found = answered(TrafficRequest(files=(SentText("new.yaml", policy("[]")),)))
    assert (
        "100 would get 403: page → reviews GET /reviews/*, AuthorizationPolicy default/reviews (new.yaml:" in found.text
    )
    assert json.loads(found.data)["failing"] == found.failing == 100


def test_the_time_is_limited() -> None:
    """Calls that happen often are evaluated first."""
    rare = RecordedCalls(attrs.evolve(GET, path="/rare"), 1, 1.0, 2.0)
    times = itertools.chain((0.0, 1.0, 2.0), itertools.repeat(1000.0))
    asked = TrafficRequest(files=(SentText("new.yaml", policy("[]")),))
    found = answered(asked, calls=(rare, *CALLS), clock=times.__next__)
    assert (found.failing, found.left_out) == (100, 1)
    assert "the time limit was reached before 1 call (page → reviews GET /rare)" in found.unknown[0].missing


DENY_DELETE = policy("[{from: [{source: {namespaces: [shop]}}], to: [{operation: {methods: [DELETE]}}]}]", "DENY")
HARMLESS = routes("[{timeout: 5s, route: [{destination: {host: reviews}}]}]")
ELSEWHERE = (RecordedCalls(CallKind("a.other.svc.cluster.local", 80, "", "GET", "/", status=200), 1, 1.0, 2.0),)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "situation", "missing"),
    [
        (DENY_DELETE, {}, ""),
        (DENY_DELETE, {"silent": (REVIEWS,)}, "reviews, whose proxies do not report them"),
        (HARMLESS, {"silent": (REVIEWS,)}, ""),
        (DENY_DELETE, {"lost": ["b:15012"]}, "report to b:15012 are missing"),
        (HARMLESS, {"lost": ["b:15012"]}, ""),
        (HARMLESS, {"calls": ()}, "no recorded calls"),
        (DENY_DELETE, {"calls": ELSEWHERE}, "calls to reviews, and none are recorded"),
        (DENY_DELETE, {"calls": ELSEWHERE, "clock": lambda: 3600.0}, ""),
        (DENY_DELETE.replace("app: reviews", "app: new"), {"calls": ELSEWHERE}, ""),
        (HARMLESS, {"calls": ELSEWHERE}, ""),
    ],
)
def test_a_gap_in_the_record_matters_only_if_the_change_may_refuse_its_calls(text, situation, missing) -> None:
    arguments = {"calls": CALLS, "silent": (), "clock": lambda: 10.0} | situation
    request = TrafficRequest(3600, (SentText("new.yaml", text),))
    found = read(TrafficResponse, evaluate(request=request, config=configuration(SERVICES), **arguments))
    assert [missing in each.missing for each in found.unknown] == [True] * bool(missing), found.unknown
    assert json.loads(found.data)["unknown"] == [attrs.asdict(each) for each in found.unknown]


@pytest.mark.parametrize(
    ("old", "new", "is_unknown"),
    [
        ("redirect: {uri: /a}", "redirect: {uri: /b}", True),
        ("directResponse: {status: 200}", "route: [{destination: {host: reviews}}]", True),
        ("directResponse: {status: 403}", "route: [{destination: {host: reviews}}]", False),
        ("redirect: {uri: /a}", "redirect: {uri: /a}", False),
    ],
)
def test_the_record_lacks_the_responses_of_a_callers_sidecar(old, new, is_unknown) -> None:
    rules = "[{match: [{uri: {exact: /old}}], %s}, {%s route: [{destination: {host: reviews}}]}]"
    request = TrafficRequest(3600, (SentText("new.yaml", routes(rules % (new, "timeout: 5s,"))),))
    config = configuration(SERVICES + routes(rules % (old, "")))
    found = read(TrafficResponse, evaluate(CALLS, (), request, config, clock=lambda: 10.0))
    assert ["changes a redirect" in each.missing for each in found.unknown] == [True] * is_unknown


def test_a_proposal() -> None:
    assert [line for line in answered(TrafficRequest()).text.splitlines() if "name:" in line] == [
        "metadata: {name: reviews, namespace: default}",
        "metadata: {name: allow-nothing, namespace: default}",
    ]


def test_there_is_no_policy_without_complete_data() -> None:
    """A proxy that does not report its calls, for example one with several workers."""
    other = RecordedCalls(CallKind(HOST.replace("reviews", "page"), 80, "a/ns/default/sa/b", "GET", "/"), 1)
    with pytest.raises(ConfigError, match="no recorded calls"):
        answered(TrafficRequest(), REVIEWS, calls=(*CALLS, other))
    found = answered(TrafficRequest(files=(SentText("new.yaml", policy("[]")),)), REVIEWS)
    assert found.silent == (HOST,)


@pytest.mark.parametrize(
    ("asked", "calls", "message"),
    [
        (TrafficRequest(), (), "there are no recorded calls yet"),
        (TrafficRequest(service="none"), CALLS, "there is no service and no namespace 'none'"),
        (TrafficRequest(files=(SentText("x", policy("[{too: []}]")),)), CALLS, "x:"),
    ],
)
def test_unusable_requests(asked: TrafficRequest, calls: tuple[RecordedCalls, ...], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        answered(asked, calls=calls)


@pytest.mark.slow
async def test_proxies_report_the_kinds_of_their_calls_from_the_first_one_on(mesh: Mesh) -> None:
    mesh.service("reviews")
    mesh.service("page")
    for number in range(3):
        await mesh.call("page", "GET", f"http://reviews/reviews/{number}?secret=1")
    await mesh.sleep(60)
    (found,) = mesh.control.components.calls.record.since()
    assert (found.kind.path, found.kind.method, found.kind.status, found.count) == ("/reviews/*", "GET", 200, 3)
    assert found.kind.caller.endswith("/ns/default/sa/page")
    assert found.kind.service == "reviews.default.svc.cluster.local"
    assert all(node.counts_calls for node in mesh.control.components.nodes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "failing"),
    [
        (policy("[]"), 100),
        (policy("[{from: [{source: {serviceAccounts: [default/page]}}]}]"), 0),
        (SERVICES.replace("labels: {app: reviews, version: v1}", "labels: {app: other}") + "---" + policy("[]"), 0),
        ("apiVersion: v1\nkind: Service\nmetadata: {name: new}\nspec: {ports: [{port: 1}]}\n---" + policy("[]"), 100),
    ],
    ids=["a policy", "a policy without effect", "other labels", "a new service"],
)
def test_the_changed_mesh_uses_the_results_of_the_present_one(text: str, failing: int) -> None:
    found = documents(SERVICES)
    builder = MeshBuilder()
    config = MeshConfiguration(found, builder.build(found))
    asked = TrafficRequest(files=(SentText("new.yaml", text),))
    fresh = evaluate(CALLS, (), asked, config, clock=float)
    assert evaluate(CALLS, (), asked, config, clock=float, builder=builder.copy()) == fresh
    assert read(TrafficResponse, fresh).failing == failing
