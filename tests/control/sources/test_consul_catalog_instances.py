"""Answers of a real agent (Consul 1.0.8), and what others may send in their place."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshd.control.sources import consul_catalog
from meshd.control.sources.consul_catalog import Instance, read_instances, read_names
from meshd.errors import ConfigError

REVIEWS = (Path(__file__).parent / "recorded" / "reviews.json").read_bytes()


def test_a_recorded_service() -> None:
    assert read_instances(REVIEWS) == (
        Instance(
            *("reviews", "reviews-1", "here", "127.0.0.2", 9080, "dc1"),
            tags=("version|v1", "primary"),
            meta=(("protocol", "http"),),
        ),
        Instance(
            *("reviews", "reviews-2", "here", "127.0.0.1", 9081, "dc1"),
            tags=("version|v2",),
            meta=(("protocol", "http"),),
            trouble="""Consul's check "Service 'reviews' check" is critical""",
        ),
        Instance("reviews", "reviews-3", "here", "127.0.0.1", 9082, "dc1"),
    )


def test_names_in_order() -> None:
    assert read_names(b'{"reviews": ["version|v1"], "consul": []}') == ("consul", "reviews")


def test_newer_agents_say_more() -> None:
    """Weights came with Consul 1.2.3, kinds with Connect."""
    (passing, critical, warning) = json.loads(REVIEWS)
    for entry in (passing, critical, warning):
        entry["Service"] |= {"Weights": {"Passing": 10, "Warning": 0}, "Kind": "connect-proxy"}
    made = read_instances(json.dumps([passing, warning]).encode())
    assert [(each.weight, each.kind) for each in made] == [(10, "connect-proxy"), (1, "connect-proxy")]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"<html>", "expected JSON"),
        (b"[" * 100_000, "expected JSON"),
        (b"{}", "expected a list of instances, found dict"),
        (b"[1]", "expected an instance, found int"),
        (b'[{"Service": {"Port": "80"}}]', "expected Port to be int, found str"),
        (b'[{"Service": {"Port": true}}]', "expected Port to be int, found bool"),
        (b'[{"Service": {"Meta": {"a": 1}}}]', "expected text, found int"),
    ],
)
def test_something_else(body: bytes, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        read_instances(body)


def test_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consul_catalog, "MOST_INSTANCES", 2)
    monkeypatch.setattr(consul_catalog, "MOST_SERVICES", 2)
    with pytest.raises(ConfigError, match="3 instances; the limit is 2"):
        read_instances(REVIEWS)
    with pytest.raises(ConfigError, match="3 services; the limit is 2"):
        read_names(b'{"a": [], "b": [], "c": []}')
