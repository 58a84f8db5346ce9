"""Compression by Envoy's own filters. A real Envoy reads them in ``tests/interop/test_envoy_formats.py``."""

from __future__ import annotations

import re

import pytest

from meshd.envoy.filters.chain import http_filters
from meshd.policy.compression.rules import compile_content_types
from meshd.protocol.snapshot.filters import Compression, HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.matches import HeaderOperations


def rule(*content_types: str, algorithms: tuple[str, ...] = ()) -> HeaderRule:
    return HeaderRule(
        "HeaderPolicy default/a",
        0,
        response=HeaderOperations(("a",)),
        compression=Compression(algorithms, content_types),
    )


def test_one_filter_for_each_algorithm_before_the_header_changes() -> None:
    made = http_filters((HeaderPolicies((rule("font/ttf"), rule())),), (), print)
    assert [each["name"].rpartition(".")[2] for each in made] == ["gzip", "zstd", "header policies"]
    assert [each["typed_config"]["extension_config"]["typed_config"]["choose_first"] for each in made[:2]] == [
        True,
        False,
    ]
    common = made[0]["typed_config"]["extension_config"]["typed_config"]["response_direction_config"]["common_config"]
    assert common["min_content_length"] == 512


@pytest.mark.parametrize("types", [(), ("font/*", "text/css"), ("application/*",)])
def test_the_same_content_types_as_without_envoy(types) -> None:
    gzip = http_filters((HeaderPolicies((rule(*types, algorithms=("gzip",)),)),), (), print)[0]
    matchers = gzip["typed_config"]["extension_config"]["typed_config"]["response_direction_config"]["common_config"][
        "content_type_matcher"
    ]

    def matches(matcher, name):
        if "safe_regex" in matcher:
            return re.fullmatch(matcher["safe_regex"]["regex"], name)
        return name.startswith(matcher["prefix"]) if "prefix" in matcher else name == matcher["exact"]

    for name in (
        "text/css",
        "font/ttf",
        "image/svg+xml",
        "application/geo+json",
        "application/grpc+json",
        "application/zip",
    ):
        assert any(matches(matcher, name) for matcher in matchers) == compile_content_types(types)(name.encode()), name
