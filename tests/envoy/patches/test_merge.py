"""Messages in JSON are merged as Istio merges protocol buffers."""

from __future__ import annotations

import pytest

from meshd.envoy.patches.merge import merge, merge_extension


@pytest.mark.parametrize(
    ("target", "patch", "result"),
    [
        ({"a": {"b": 1, "c": [1]}}, {"a": {"c": [2], "d": "1s"}}, {"a": {"b": 1, "c": [1, 2], "d": "1s"}}),
        ({"idle_timeout": "1s"}, {"idleTimeout": "0s"}, {"idle_timeout": "0s"}),
        ({"a": True, "b": 2}, {"a": False, "b": 0, "c": False, "d": None}, {"a": True, "b": 2, "c": False}),
        ({"route": {"cluster": "a"}}, {"directResponse": {"status": 403}}, {"directResponse": {"status": 403}}),
        ({"a": {"@type": "t", "b": 1}}, {"a": {"@type": "t", "c": 1}}, {"a": {"@type": "t", "c": 1}}),
        (
            {"filter_metadata": {"a_b": {"x": 1}, "c": {"x": 1}}},
            {"filter_metadata": {"ab": {"y": 1}, "c": {"y": 1}}},
            {"filter_metadata": {"a_b": {"x": 1}, "ab": {"y": 1}, "c": {"y": 1}}},
        ),
    ],
    ids=["messages and lists", "spelling", "default values", "alternatives", "any", "maps"],
)
def test_merge(target, patch, result):
    merge(target, patch)
    assert target == result


def test_lists_can_be_replaced():
    target = {"a": {"b": [1], "c": [1]}}
    merge(target, {"a": {"b": [2], "c": []}}, replace_lists=True)
    assert target == {"a": {"b": [2], "c": [1]}}


def test_settings_of_a_filter_are_merged_only_with_the_same_type():
    target = {"name": "a", "typed_config": {"@type": "x/T", "b": 1}}
    assert not merge_extension(target, {"name": "other", "typed_config": {"@type": "x/U", "c": 1}})
    assert merge_extension(target, {"typedConfig": {"@type": "x/v1.TypedStruct", "type_url": "x/T", "value": {"d": 1}}})
    assert target == {"name": "a", "typed_config": {"@type": "x/T", "b": 1, "d": 1}}
