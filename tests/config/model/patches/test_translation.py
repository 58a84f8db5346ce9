"""An EnvoyFilter is translated completely, or the findings name what is missing."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.analysis.analyzers.registry import analyze
from meshd.config.model.patches.chains import NETWORK_RBAC
from meshd.config.model.patches.translation import translate
from tests.support.builders.documents import documents
from tests.support.builders.envoy import TYPES, http_filter, manager, patch, route_patch
from tests.support.builders.envoy_filters import envoy_filter

STATS = {"@type": "type.googleapis.com/stats.PluginConfig", "disable_host_header_fallback": True}


def wasm(module: str, configuration: str = "{}") -> dict[str, Any]:
    plugin = {"configuration": {"value": configuration}, "vm_config": {"code": {"local": {"inline_string": module}}}}
    kind = {"@type": "a/udpa.type.v1.TypedStruct", "type_url": f"{TYPES}.filters.http.wasm.v3.Wasm"}
    return http_filter({"name": "istio.stats", "typed_config": {**kind, "value": {"config": plugin}}})


@pytest.mark.parametrize(
    "unnecessary",
    [
        http_filter({"name": "istio.stats", "typed_config": STATS}),
        patch("NETWORK_FILTER", "INSERT_FIRST", {"name": "istio.stats", "typed_config": STATS}),
        wasm("envoy.wasm.stats", '{"metrics": [{"dimensions": {"source_cluster": "node.metadata"}}]}'),
        wasm("envoy.wasm.metadata_exchange"),
    ],
)
def test_statistics_filters_need_nothing(unnecessary: dict[str, Any]) -> None:
    translation = translate(*documents(envoy_filter(unnecessary)))
    assert (translation.unsupported, translation.patches[0].effects) == ((), ())


@pytest.mark.parametrize(
    ("lost", "what"),
    [
        (
            manager({"xff_num_trusted_hops": 1, "via": "a", "proxy100Continue": True}),
            "the fields via, proxy100Continue",
        ),
        (manager({"upgrade_configs": [{"upgrade_type": "CONNECT"}]}), "the field upgrade_type with this value"),
        (manager({"upgrade_configs": [{"upgrade_type": "h2c"}]}), "would bypass the policies"),
        (manager({"server_name": "a\r\nb: c"}), "line break"),
        (route_patch("a", {"route": {"prefix_rewrite": "/a b"}}), "the field prefix_rewrite, which may only"),
        (route_patch("a", {"route": {"retry_policy": {"retry_on": "sometimes"}}}), "the field retry_on"),
        (
            route_patch("a", {"match": {"prefix": "/"}, "route": {"cluster": "a"}}, "INSERT_FIRST"),
            "route in a new route",
        ),
        (http_filter(None, "REMOVE", "envoy.filters.http.rbac"), "REMOVE for the filter envoy.filters.http.rbac"),
        (patch("LISTENER", "MERGE", {"socket_options": [{"level": 1, "name": 7}]}), "other than keep-alive"),
        (patch("CLUSTER", "MERGE", {}, proxy={"metadata": {"A": "b"}}), "the metadata of a proxy"),
        (wasm("envoy.wasm.stats", '{"definitions": [{"name": "own"}]}'), "a Telemetry resource"),
        (
            manager({"access_log": [{"typed_config": {"@type": "a/b.FileAccessLog", "path": "/a"}}]}),
            "a file other than",
        ),
        (manager({"access_log": [{"typed_config": {"@type": "a/b.StdoutAccessLog", "format": "%NO%"}}]}), "format"),
        (patch("FILTER_CHAIN", "MERGE", {"transport_socket": {"name": "tls"}}), "with a name other than"),
        (patch("NETWORK_FILTER", "INSERT_FIRST", {"typed_config": {"@type": NETWORK_RBAC}}), "without the context"),
        (wasm("envoy.wasm.other"), "the filter istio.stats"),
    ],
)
def test_one_lost_patch_leaves_the_others_without_effect(lost: dict[str, Any], what: str) -> None:
    translation = translate(*documents(envoy_filter(manager({"xff_num_trusted_hops": 1}), lost)))
    (part,) = translation.unsupported
    assert (what in part.what, part.path[:3]) == (True, ("spec", "configPatches", 1)), part
    assert not translation.patches[0].effects


TIMEOUT = """apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: slow}
spec:
  configPatches:
  - applyTo: HTTP_ROUTE
    patch:
      operation: MERGE
      value:
        route:
          timeout: 5s
"""


def test_findings_have_the_field_and_its_line() -> None:
    def findings(text: str) -> list[tuple[int, str]]:
        return [
            (each.origin.line, each.message)
            for each in analyze(documents(text))
            if each.message.startswith(("meshd cannot enforce", "meshd does not support"))
        ]

    assert findings(TIMEOUT) == []
    ((line, message),) = findings(TIMEOUT + "          hedge_policy: {}\n")
    assert (line, "the field hedge_policy" in message) == (12, True)


def test_a_condition_for_the_transport_socket_is_not_ignored() -> None:
    for_tls = manager({"xff_num_trusted_hops": 1})
    for_tls["match"]["listener"]["filterChain"]["transportSocket"] = "envoy.transport_sockets.tls"
    [document] = documents(envoy_filter(for_tls))
    [unsupported] = translate(document).unsupported
    assert unsupported.path[-1] == "transportSocket"


def test_an_overlong_version_expression_is_not_compiled() -> None:
    versioned = manager({"xff_num_trusted_hops": 1})
    versioned["match"]["proxy"] = {"proxyVersion": "1" * 1025}
    [translated] = translate(*documents(envoy_filter(versioned))).patches
    assert translated.patch.proxy_version == ""
