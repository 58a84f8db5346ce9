"""Labels are chosen as kubectl does."""

from __future__ import annotations

import pytest

from meshd.cli.config.client import read_selector
from meshd.errors import ConfigError

OBJECTS = {"a": {"app": "web", "version": "v1"}, "b": {"app": "web", "version": "v2"}, "c": {}}


@pytest.mark.parametrize(
    ("selector", "chosen"),
    [
        ("", "abc"),
        ("app=web", "ab"),
        ("app == web, version!=v1", "b"),
        ("version!=v1", "bc"),
        ("version in (v1, v3)", "a"),
        ("version notin (v1),app", "b"),
        ("!app", "c"),
    ],
)
def test_what_is_chosen(selector: str, chosen: str) -> None:
    wanted = read_selector(selector)
    assert "".join(name for name, labels in OBJECTS.items() if all(each.suits(labels) for each in wanted)) == chosen


@pytest.mark.parametrize("selector", ["app=a b", "=web", "app in v1", "app=web,"])
def test_what_is_no_selector(selector: str) -> None:
    if selector.endswith(","):
        assert len(read_selector(selector)) == 1
        return
    with pytest.raises(ConfigError, match="is not a label selector"):
        read_selector(selector)
