"""What proxies that trace pass on, and what their collector hears; through whole proxies, on virtual time."""

from __future__ import annotations

import re

import attrs
import pytest

from meshd.protocol.snapshot.filters import Authorization
from meshd.protocol.snapshot.tracing import Form, Propagation
from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import envoy_filter
from tests.support.builders.resources import mesh_config, resource
from tests.support.fakes.backends import answer
from tests.support.mesh.filters import APP, TracingProxy, ext_authz, tracing, tracing_snapshot
from tests.support.mesh.proxies import start_proxy

TRACE, SPAN = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
PARENT = f"00-{TRACE}-{SPAN}-01"
ID = "00000000-0000-4000-8000-000000000000"
"""Its first digits are those of the first request that is taken, whatever the share."""
LAST = "0000270f-0000-4000-8000-000000000000"
"""Those of the last one: 9999."""


async def test_a_trace_begins_here_and_the_next_hop_hears_of_it(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(client=True))
    seen = await traced.call({"user-agent": "curl/8"})
    (span,) = await traced.spans()
    assert seen["traceparent"] == f"00-{span.trace}-{span.id}-01"
    assert (span.parent, span.kind, span.name, span.service) == ("", "CLIENT", "vh/*", "gw.istio-system")
    assert seen["x-request-id"][14] == "9"
    expected = {
        "component": "proxy",
        "http.url": "http://example.com/a?b=c",
        "http.method": "GET",
        "http.status_code": "200",
        "http.protocol": "HTTP/1.1",
        "response_flags": "-",
        "upstream_cluster": "app",
        "upstream_address": APP,
        "user_agent": "curl/8",
        "response_size": "3",
        "guid:x-request-id": seen["x-request-id"],
        "istio.canonical_service": "gw",
        "istio.namespace": "istio-system",
        "istio.cluster_id": "Kubernetes",
        "istio.mesh_id": "unknown",
    }
    assert expected.items() <= span.tags.items()
    assert "error" not in span.tags


@pytest.mark.parametrize("form", ["order-{}", "00000000{}"])
@pytest.mark.parametrize(("share", "counts"), [(0, [0]), (5_000, range(4, 13)), (10_000, [16])])
async def test_signed_ids_of_any_form_are_sampled(nursery, autojump_clock, form, share, counts) -> None:
    traced = await TracingProxy.open(nursery, tracing(per_ten_thousand=share))
    sampled = 0
    for request_id in map(form.format, range(16)):
        seen = await traced.call({"x-request-id": request_id, "signature": 'headers="x-request-id"'})
        assert seen["x-request-id"] == request_id
        sampled += seen["traceparent"].endswith("-01")
    assert sampled in counts


async def test_a_trace_that_is_there_goes_on(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(per_ten_thousand=0), "inbound")
    seen = await traced.call({"traceparent": PARENT, "tracestate": "a=1,b=2"})
    (span,) = await traced.spans()
    assert seen["traceparent"] == f"00-{TRACE}-{span.id}-01"
    assert seen["tracestate"] == "a=1,b=2"
    assert (span.trace, span.parent, span.kind, span.state) == (TRACE, SPAN, "SERVER", "a=1,b=2")


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    "wrong",
    [
        f"00-{TRACE}-{SPAN}",
        f"00-{TRACE.upper()}-{SPAN}-01",
        f"00-{'0' * 32}-{SPAN}-01",
        f"00-{TRACE}-{'0' * 16}-01",
        f"ff-{TRACE}-{SPAN}-01",
        f"{PARENT}-more",
        f"{PARENT},{PARENT}",
        "",
    ],
)
async def test_after_a_malformed_traceparent_a_new_trace_begins(nursery, autojump_clock, wrong) -> None:
    traced = await TracingProxy.open(nursery, tracing())
    seen = await traced.call({"traceparent": wrong, "tracestate": "a=1"})
    (span,) = await traced.spans()
    assert (span.parent, seen["traceparent"]) == ("", f"00-{span.trace}-{span.id}-01")
    assert span.trace != TRACE
    assert "tracestate" not in seen


async def test_a_later_version_may_say_more(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing())
    seen = await traced.call({"traceparent": f"cc-{TRACE}-{SPAN}-01-what-the-future-will-be-like"})
    assert seen["traceparent"].startswith(f"00-{TRACE}-")


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("propagation", "said"),
    [
        (Propagation.W3C, {"traceparent": f"00-{TRACE}-{SPAN}-00", "tracestate": "a=1"}),
        (Propagation.W3C, {"b3": f"{TRACE}-{SPAN}-0"}),
        (Propagation.B3, {"b3": "0"}),
        (Propagation.B3, {"x-b3-traceid": TRACE, "x-b3-spanid": SPAN, "x-b3-sampled": "0"}),
        (Propagation.B3_AND_W3C, {"traceparent": f"00-{TRACE}-{SPAN}-00"}),
    ],
)
async def test_a_trace_that_says_no_goes_on_as_it_came(nursery, autojump_clock, propagation, said) -> None:
    traced = await TracingProxy.open(nursery, tracing(propagation=propagation))
    seen = await traced.call(said)
    assert {name: value for name, value in seen.items() if "trace" in name or "b3" in name} == said
    assert await traced.spans() == []


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("long_ids", [True, False])
@pytest.mark.parametrize("propagation", list(Propagation))
async def test_a_new_trace_that_nobody_is_told_of(nursery, autojump_clock, propagation, long_ids) -> None:
    traced = await TracingProxy.open(nursery, tracing(propagation=propagation, per_ten_thousand=0, long_ids=long_ids))
    seen = await traced.call()
    if propagation is not Propagation.B3:
        assert re.fullmatch("00-[0-9a-f]{32}-[0-9a-f]{16}-00", seen["traceparent"])
    if propagation is not Propagation.W3C:
        assert (len(seen["x-b3-traceid"]), len(seen["x-b3-spanid"])) == (32 if long_ids else 16, 16)
        assert seen["x-b3-sampled"] == "0"


async def test_b3_by_one_header_or_by_several(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(Form.ZIPKIN, propagation=Propagation.B3, client=True))
    one = await traced.call({"b3": f"{TRACE}-{SPAN}-1", "traceparent": "somebody's"})
    several = await traced.call({"X-B3-TraceId": TRACE[16:], "X-B3-SpanId": SPAN, "x-b3-flags": "1"})
    none = await traced.call()
    first, second, third = await traced.spans()
    assert one["b3"] == f"{TRACE}-{first.id}-1-{SPAN}"
    assert one["traceparent"] == "somebody's"
    assert not any(name.startswith("x-b3") for name in one)
    assert {name: value for name, value in several.items() if "b3" in name} == {
        "x-b3-traceid": TRACE[16:],
        "x-b3-spanid": second.id,
        "x-b3-parentspanid": SPAN,
        "x-b3-sampled": "1",
    }
    assert (second.trace, second.parent) == (TRACE[16:], SPAN)
    assert {name: value for name, value in none.items() if "b3" in name} == {
        "x-b3-traceid": third.trace,
        "x-b3-spanid": third.id,
        "x-b3-sampled": "1",
    }
    assert "traceparent" not in none
    assert (len(third.trace), third.kind, third.name, third.service) == (32, "CLIENT", "vh/*", "gw.istio-system")
    assert traced.collector.requests[0].target == b"/api/v2/spans"


async def test_b3_and_w3c_together(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(propagation=Propagation.B3_AND_W3C, long_ids=False))
    by_w3c, new = await traced.call({"traceparent": PARENT, "tracestate": "a=1"}), await traced.call()
    first, second = await traced.spans()
    assert (first.trace, first.parent) == (TRACE, SPAN)
    assert (by_w3c["traceparent"], by_w3c["x-b3-traceid"]) == (f"00-{TRACE}-{first.id}-01", TRACE)
    assert by_w3c["tracestate"] == "a=1"
    assert new["x-b3-traceid"] == second.trace[16:], "64 bits"
    assert (new["traceparent"], second.trace[:16]) == (f"00-{second.trace}-{second.id}-01", "0" * 16)


async def test_opentelemetry_takes_up_a_trace_that_came_by_b3_alone(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing())
    seen = await traced.call({"b3": f"{TRACE}-{SPAN}", "tracestate": "of=nobody"})
    (span,) = await traced.spans()
    assert (span.trace, span.parent, span.state) == (TRACE, SPAN, "")
    assert (seen["b3"], seen["traceparent"]) == (f"{TRACE}-{span.id}-1-{SPAN}", f"00-{TRACE}-{span.id}-01")
    assert "tracestate" not in seen


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("wrong", ["nonsense", "0-1", f"{TRACE}-{SPAN}-2", f"{'0' * 32}-{SPAN}-1"])
async def test_after_malformed_b3_a_new_trace_begins(nursery, autojump_clock, wrong) -> None:
    traced = await TracingProxy.open(nursery, tracing(propagation=Propagation.B3))
    seen = await traced.call({"b3": wrong})
    (span,) = await traced.spans()
    assert (span.parent, seen["b3"]) == ("", f"{span.trace}-{span.id}-1")


# Who is told about.


async def test_the_share_is_taken_by_the_requests_id(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(per_ten_thousand=100))
    ids = [f"{number:08x}{ID[8:]}" for number in (0, 99, 100, 9_999, 10_000, 10_100)]
    seen = [await traced.call({"x-request-id": each}) for each in ids]
    assert [each["x-request-id"][14] for each in seen] == ["9", "9", "4", "4", "9", "4"]
    assert [each["traceparent"][-2:] for each in seen] == ["01", "01", "00", "00", "01", "00"]
    assert len(await traced.spans()) == 3


async def test_wishes_and_earlier_decisions(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(per_ten_thousand=0))
    forced = await traced.call({"x-request-id": LAST, "x-envoy-force-trace": "true"})
    by_client = await traced.call({"x-request-id": LAST, "x-client-trace-id": "mine"})
    decided = await traced.call({"x-request-id": LAST.replace("-4", "-9", 1)})
    await traced.call({"x-request-id": "no-uuid", "x-envoy-force-trace": "true"})
    assert [each["x-request-id"][14] for each in (forced, by_client, decided)] == ["a", "b", "9"]
    spans = await traced.spans()
    assert [each.tags.get("guid:x-client-trace-id") for each in spans] == [None, "mine", None]


async def test_what_strangers_say_at_a_gateway(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(per_ten_thousand=0), "gateway")
    await traced.call({"x-request-id": LAST.replace("-4", "-9", 1)})
    seen = await traced.call({"x-envoy-force-trace": "true"})
    assert "x-envoy-force-trace" not in seen
    assert await traced.spans() == []
    seen = await traced.call({"traceparent": PARENT})
    assert (seen["traceparent"][:36], seen["traceparent"][-3:]) == (PARENT[:36], "-00"), "its trace, and our decision"
    assert await traced.spans() == []
    await traced.call({"traceparent": PARENT, "x-client-trace-id": "mine"})
    await traced.call({"x-client-trace-id": "mine"})
    assert [each.parent for each in await traced.spans()] == [SPAN, ""]


async def test_b3_is_believed_even_from_strangers(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(propagation=Propagation.B3, per_ten_thousand=0), "gateway")
    await traced.call({"b3": f"{TRACE}-{SPAN}-1"})
    assert [each.parent for each in await traced.spans()] == [SPAN]


async def test_without_the_id_every_trace_is_told_that_does_not_say_no(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(per_ten_thousand=0, by_request_id=False))
    seen = await traced.call({"x-request-id": LAST})
    await traced.call({"traceparent": f"00-{TRACE}-{SPAN}-00"})
    assert seen["x-request-id"] == LAST
    assert len(await traced.spans()) == 1


async def test_spans_without_propagation(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(propagates=False))
    assert "traceparent" not in await traced.call()
    assert (await traced.call({"traceparent": PARENT}))["traceparent"] == PARENT
    assert [each.parent for each in await traced.spans()] == ["", SPAN]


async def test_a_proxy_that_does_not_trace_changes_no_header(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, None)
    theirs = {"traceparent": "x", "tracestate": "y", "b3": "z", "x-b3-sampled": "1", "x-request-id": ID}
    seen = await traced.call(theirs)
    assert theirs.items() <= seen.items()
    assert "traceparent" not in await traced.call()


# A gateway's tries.


async def test_every_try_of_a_gateway_has_a_span(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(tries=True), "gateway")
    traced.app.script(answer(503, delay=0.5), answer(200, delay=0.25))
    assert (await traced.ask()).status == 200
    whole, first, second = await traced.spans()
    assert (whole.kind, whole.parent, first.kind, second.kind) == ("SERVER", "", "CLIENT", "CLIENT")
    assert first.parent == second.parent == whole.id
    assert [each.headers.get(b"traceparent").decode() for each in traced.app.requests] == [
        f"00-{whole.trace}-{first.id}-01",
        f"00-{whole.trace}-{second.id}-01",
    ]
    assert (first.name, second.name) == ("router app egress",) * 2
    assert [each.tags["http.status_code"] for each in (whole, first, second)] == ["200", "503", "200"]
    assert [each.tags.get("retry.count") for each in (first, second)] == [None, "1"]
    assert (whole.failed, first.failed, second.failed) == (False, True, False)
    assert first.ended - first.began == pytest.approx(0.5, abs=1e-3)
    assert second.ended - second.began == pytest.approx(0.25, abs=1e-3)
    assert whole.began <= first.began < first.ended <= second.began < second.ended <= whole.ended


async def test_a_try_that_reached_nobody(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(tries=True), "gateway")
    traced.app.stop()
    assert (await traced.ask()).status == 503
    whole, *tries = await traced.spans()
    assert (whole.failed, whole.tags["error"], whole.tags["response_flags"]) == (True, "true", "URX,UF")
    assert [each.parent for each in tries] == [whole.id] * 3
    assert [each.tags["http.status_code"] for each in tries] == ["0", "0", "0"]
    assert tries[0].tags["error.message"].startswith("remote connection failure")


async def test_a_check_has_a_span_before_the_first_try(nursery, autojump_clock) -> None:
    authorizer = attrs.evolve(ext_authz(), cluster="app", timeout=5)
    traced = await TracingProxy.open(nursery, tracing(tries=True), "gateway", authorizer)
    traced.app.script(answer(200, delay=0.5))
    await traced.ask({"traceparent": PARENT, "tracestate": "a=1"})
    whole, check, attempt = await traced.spans()
    headers = traced.app.requests[0].headers
    assert (headers.get(b"traceparent").decode(), headers.get(b"tracestate")) == (f"00-{TRACE}-{check.id}-01", b"a=1")
    assert (check.name, check.parent, check.tags["ext_authz_status"]) == ("async app egress", whole.id, "ext_authz_ok")
    assert check.began + 0.499 < check.ended <= attempt.began


async def test_an_answer_of_the_gateway_itself_has_no_try(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing(tries=True), "gateway", Authorization(allow=()))
    assert (await traced.ask()).status == 403
    (span,) = await traced.spans()
    assert (span.tags["http.status_code"], span.failed) == ("403", False)


async def test_changing_the_configuration_loses_no_span(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing())
    await traced.call()
    changed = tracing_snapshot(tracing(longest_path=2), "outbound")
    traced.proxy.apply(attrs.evolve(changed, version="2"))
    await traced.call()
    assert [each.tags["http.url"] for each in await traced.spans()] == [
        "http://example.com/a?b=c",
        "http://example.com/a",
    ]
    traced.proxy.apply(attrs.evolve(tracing_snapshot(None, "outbound"), version="3"))
    await traced.call()
    assert len(await traced.spans()) == 2


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("of_mesh", "of_route", "headers", "sampled"),
    [
        (100, {"random_sampling": 0}, {}, "0"),
        (0, {"random_sampling": 100}, {}, "1"),
        (100, {"random_sampling": 99}, {"x-request-id": LAST}, "0"),
        (0, {"random_sampling": 0}, {"x-client-trace-id": "a"}, "1"),
        (0, {"random_sampling": 0, "client_sampling": 0}, {"x-client-trace-id": "a"}, "0"),
        (100, {"overall_sampling": 0}, {"x-request-id": ID.replace("4", "9")}, "0"),
        (0, {"random_sampling": 0}, {"x-b3-traceid": TRACE, "x-b3-spanid": SPAN, "x-b3-sampled": "1"}, "1"),
    ],
)
async def test_the_sampling_of_a_route(nursery, autojump_clock, of_mesh, of_route, headers, sampled) -> None:
    values = ({"tracing": {name: {"numerator": percent}}} for name, percent in of_route.items())
    proxy = await start_proxy(
        nursery,
        mesh_config("extensionProviders: [{name: spans, zipkin: {service: login.test, port: 80}}]")
        + resource(
            "Telemetry", "all", {"tracing": [{"providers": [{"name": "spans"}], "randomSamplingPercentage": of_mesh}]}
        )
        + envoy_filter(*(patch("HTTP_ROUTE", "MERGE", each, "SIDECAR_INBOUND") for each in values)),
    )
    assert await proxy.status("/", headers) == 200
    assert proxy.received("x-b3-sampled") == sampled
