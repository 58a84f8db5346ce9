"""Traces as Envoy's connection manager makes them."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.envoy.grpc import extra_clusters
from meshd.envoy.tracing import tracing
from meshd.envoy.values import Json
from meshd.protocol.snapshot.cluster import Cluster, Peer
from meshd.protocol.snapshot.tracing import Collector, Form, Naming, Propagation, Tag, TagKind, Tracing
from tests.support.servers.envoy import fail_on_difference

NODE = Peer("web-1", "shop", "web", canonical_service="web")


def made(form: Form, environment: dict[str, str] | None = None, **more: Any) -> Json:
    collector = Collector(
        form, "c", "tell.me:80", headers=(("x-a", "1"),), headers_from_environment=(("x-key", "KEY"),)
    )
    found = tracing((Tracing("p", collector, **more),), fail_on_difference, node=NODE, environment=environment or {})
    assert found is not None
    return found


def test_who_does_not_trace_has_nothing() -> None:
    assert tracing((), fail_on_difference) is None


@pytest.mark.parametrize(("form", "path"), [(Form.ZIPKIN, "/api/v2/spans"), (Form.OTLP_HTTP, "/v1/traces")])
def test_collectors_are_told_by_http(form: Form, path: str) -> None:
    settings = made(form, {"KEY": "secret"})["provider"]["typed_config"]
    service = settings.get("collector_service") or settings["http_service"]
    assert service["http_uri"] == {"uri": f"http://tell.me:80{path}", "cluster": "c", "timeout": "10s"}
    assert [each["header"]["value"] for each in service["request_headers_to_add"]] == ["1", "secret"]


def test_collectors_are_told_by_grpc() -> None:
    specification = Tracing("p", Collector(Form.OTLP_GRPC, "c", "tell.me"))
    found = tracing((specification,), fail_on_difference, node=NODE)
    assert found is not None
    settings = found["provider"]["typed_config"]
    [(cluster, _)] = extra_clusters((specification,), {"c": Cluster("c")}, {})
    assert settings["grpc_service"]["envoy_grpc"]["cluster_name"] == cluster.name
    assert settings["service_name"] == "web.shop"


def test_how_many_are_told() -> None:
    assert made(Form.ZIPKIN, per_ten_thousand=150)["random_sampling"] == {"value": 1.5}
    assert made(Form.ZIPKIN, by_request_id=False)["random_sampling"] == {"value": 100.0}
    assert made(Form.OTLP_HTTP, propagates=False)["no_context_propagation"] is True


def test_tags() -> None:
    own = (Tag("a", TagKind.HEADER, "x-a", "none"), Tag("z", TagKind.FORMAT, "%PROTOCOL%"))
    found = {each["tag"]: each for each in made(Form.OTLP_HTTP, tags=own)["custom_tags"]}
    assert found["a"]["value"].startswith("%CEL('x-a' in request.headers ? ")
    assert found["a"]["value"].endswith(' : "none")%')
    assert found["istio.canonical_service"]["literal"] == {"value": "web"}
    assert "istio.authorization.dry_run.deny_policy.result" in found
    assert [each["tag"] for each in made(Form.OTLP_HTTP, tags=own, istio_tags=False)["custom_tags"]] == [
        "a",
        "http.url",
        "z",
    ]


def test_zipkin_goes_by_what_the_proxy_is_called() -> None:
    omitted = []
    specification = Tracing("p", Collector(Form.ZIPKIN, "c", "z"), naming=Naming.CANONICAL, propagation=Propagation.B3)
    assert tracing((specification,), omitted.append, node=NODE)
    assert len(omitted) == 1
