"""What spans are told with: fixed tags, those of one's own, and how long they may be."""

from __future__ import annotations

import pytest

from meshd.errors import ConfigError, ResponseFlag
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.root import AccessLog
from meshd.protocol.snapshot.route import Forward, Route, RouteMatch, WeightedCluster
from meshd.protocol.snapshot.tracing import Naming, Tag, TagKind
from meshd.telemetry.logs.formatter import compile_format
from meshd.telemetry.tracing.spans import MAX_TAG_LENGTH, Tags, operation, resource_of
from tests.support.builders.exchanges import finished, refused
from tests.support.mesh.filters import tracing

NODE = Peer("reviews-v1", "default", "reviews", "v1", "reviews", "v1", "west")


def tags_of(*tags: Tag, exchange=None, **more: object) -> dict[str, str]:
    """The tags of a request's span."""
    made = Tags(tracing(tags=tags, **more), NODE, {"ZONE": "a"})
    return made.of_request(exchange or finished(), 101.0, 1_800_000_000.0)


def test_tags_of_ones_own() -> None:
    found = tags_of(
        Tag("fixed", TagKind.LITERAL, "x"),
        Tag("none", TagKind.LITERAL, ""),
        Tag("zone", TagKind.ENVIRONMENT, "ZONE", "b"),
        Tag("unset", TagKind.ENVIRONMENT, "NOTHING", "default"),
        Tag("agent", TagKind.HEADER, "User-Agent"),
        Tag("absent", TagKind.HEADER, "x-absent"),
        Tag("else", TagKind.HEADER, "x-absent", "other"),
        Tag("told", TagKind.FORMAT, "%REQ(:METHOD)% %RESPONSE_CODE% %REQ(X-ABSENT)%"),
        Tag("component", TagKind.LITERAL, "mine"),
    )
    own = {name: found.get(name) for name in ("fixed", "none", "zone", "unset", "agent", "absent", "else", "told")}
    assert own == {
        "fixed": "x",
        "none": None,
        "zone": "a",
        "unset": "default",
        "agent": "curl/8",
        "absent": None,
        "else": "other",
        "told": "GET 200 -",
    }
    assert found["component"] == "mine"


def test_a_format_that_cannot_be_read() -> None:
    with pytest.raises(ConfigError, match="%NOTHING% is not supported"):
        tags_of(Tag("x", TagKind.FORMAT, "%NOTHING%"))


def test_istios_tags_are_optional() -> None:
    assert tags_of(mesh="mesh1")["istio.mesh_id"] == "mesh1"
    assert not any(name.startswith("istio.") for name in tags_of(istio_tags=False))


def test_values_are_bounded() -> None:
    exchange = finished()
    exchange.request.headers = Headers.of([(b"user-agent", b"a" * 5000), (b"x-long", b"b" * 5000)])
    exchange.request.target = b"/" + b"c" * 5000
    found = tags_of(Tag("long", TagKind.HEADER, "x-long"), exchange=exchange, longest_path=10)
    assert found["http.url"] == "http://reviews:9080/" + "c" * 9
    assert {len(found["user_agent"]), len(found["long"])} == {MAX_TAG_LENGTH}


def test_how_a_request_went() -> None:
    found = tags_of(exchange=refused())
    assert (found["http.status_code"], found["response_flags"], found["error"]) == ("503", "DI,FI", "true")
    call = finished()
    call.grpc, call.grpc_status = True, 14
    found = tags_of(exchange=call)
    assert (found["grpc.path"], found["grpc.status_code"], found["error"]) == ("/reviews/0?x=1", "14", "true")
    call.grpc_status = 5
    assert "error" not in tags_of(exchange=call), "NOT_FOUND is the caller's fault"
    call.grpc_status, call.flags = 2, [ResponseFlag.DOWNSTREAM_TERMINATION]
    assert "error" not in tags_of(exchange=call), "the client has cancelled the stream"


def test_what_policies_on_trial_would_have_done() -> None:
    exchange = finished()
    rbac = {"istio_dry_run_deny_shadow_engine_result": "denied", "istio_dry_run_deny_shadow_effective_policy_id": "p"}
    exchange.note({"envoy.filters.http.rbac": rbac})
    found = tags_of(exchange=exchange)
    assert found["istio.authorization.dry_run.deny_policy.result"] == "denied"
    assert found["istio.authorization.dry_run.deny_policy.name"] == "p"


@pytest.mark.parametrize(
    ("match", "clusters", "name"),
    [
        (None, ("outbound|9080|v1|reviews.default.svc.cluster.local",), "reviews.default.svc.cluster.local:9080/*"),
        ("/api/", ("outbound|80||a.b",), "a.b:80/api/*"),
        ("/api/", ("outbound|80||a.b", "outbound|80||c.d"), "shop:80/api/*"),
        ("=/exact", ("PassthroughCluster",), "shop:80/exact"),
    ],
)
def test_spans_are_called_after_their_route(match: str | None, clusters: tuple[str, ...], name: str) -> None:
    exchange = finished()
    exchange.virtual_host = "shop:80"
    kind = MatchKind.EXACT if match and match.startswith("=") else MatchKind.PREFIX
    path = None if match is None else StringMatch(kind, match.removeprefix("="))
    exchange.route = Route("r", RouteMatch(path), Forward(tuple(map(WeightedCluster, clusters))))
    assert operation(exchange, client=True) == name


def test_spans_without_a_route() -> None:
    exchange = finished()
    exchange.route = None
    assert (operation(exchange, client=True), operation(exchange, client=False)) == ("egress reviews:9080", "ingress")


@pytest.mark.parametrize(
    ("naming", "name"),
    [
        (Naming.APP_AND_NAMESPACE, "reviews.default"),
        (Naming.CANONICAL, "reviews"),
        (Naming.CANONICAL_AND_NAMESPACE, "reviews.default"),
    ],
)
def test_what_a_proxy_is_called(naming: Naming, name: str) -> None:
    assert resource_of(tracing(naming=naming), NODE, {}) == {"service.name": name}


def test_the_environment_says_more_of_a_proxy() -> None:
    said = {"OTEL_RESOURCE_ATTRIBUTES": "k8s.pod.name=a, host=b%20c,nonsense,=x"}
    assert resource_of(tracing(), NODE, said) == {"service.name": "reviews.default"}
    expected = {"service.name": "reviews.default", "k8s.pod.name": "a", "host": "b c"}
    assert resource_of(tracing(environment=True), NODE, said) == expected


@pytest.mark.parametrize(
    ("environment", "instance"),
    [({"HOSTNAME": "vm"}, "node"), ({"HOSTNAME": "pod", "KUBERNETES_SERVICE_HOST": "a"}, "default.pod.istio-proxy")],
)
def test_the_attributes_of_opentelemetrys_conventions(environment, instance) -> None:
    assert resource_of(tracing(service="s"), NODE, environment, "node") == {
        "service.name": "s",
        "service.namespace": "default",
        "service.version": "v1",
        "service.instance.id": instance,
    }


@pytest.mark.parametrize(
    ("headers", "trace"),
    [
        (
            [(b"traceparent", b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")],
            "0af7651916cd43dd8448eb211c80319c",
        ),
        ([(b"x-b3-traceid", b"8448eb211c80319c")], "8448eb211c80319c"),
        ([(b"b3", b"8448eb211c80319c-b7ad6b7169203331-1")], "8448eb211c80319c"),
        ([], "-"),
    ],
)
def test_logs_can_name_the_trace(headers: list[tuple[bytes, bytes]], trace: str) -> None:
    exchange = finished()
    exchange.request.headers = Headers.of(headers)
    assert compile_format(AccessLog(layout="%TRACE_ID%"))(exchange, 101.0, 1.0) == f"{trace}\n".encode()
