"""Compression by Envoy's own filters. A real Envoy reads them in ``tests/interop/test_envoy_formats.py``."""

from __future__ import annotations

import pytest

from meshd.envoy.filters.chain import http_filters
from meshd.errors import ConfigError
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
    assert [each["name"].rpartition(".")[2] for each in made] == ["zstd", "gzip", "header policies"]
    assert [each["typed_config"].get("choose_first") for each in made] == [True, False, None]
    common = made[0]["typed_config"]["response_direction_config"]["common_config"]
    assert common["min_content_length"] == 512
    assert {"text/html", "application/json", "image/svg+xml"} <= {*common["content_type"]}


def test_groups_of_content_types() -> None:
    [gzip, _] = http_filters((HeaderPolicies((rule("text/*", "font/ttf", algorithms=("gzip",)),)),), (), print)
    types = gzip["typed_config"]["response_direction_config"]["common_config"]["content_type"]
    assert {"text/html", "font/ttf"} <= {*types}
    with pytest.raises(ConfigError, match="write complete names into contentTypes of rule 0"):
        http_filters((HeaderPolicies((rule("font/*"),)),), (), print)
