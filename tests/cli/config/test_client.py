"""What people hear when a change has no answer."""

from __future__ import annotations

import pytest

from meshd.cli.config import client
from meshd.cli.config.client import read_selector
from meshd.errors import ConfigError
from meshd.net.clients.service import Service
from meshd.protocol.messages.operator import ChangeRequest, ChangeResponse, SentText


def test_a_large_request_has_more_time(monkeypatch: pytest.MonkeyPatch) -> None:
    given: list[float] = []

    def ask(service: Service, *_: object, **__: object) -> None:
        given.append(service.limits.total)

    monkeypatch.setattr(client, "query_control_plane", ask)
    for size in (0, 2 << 20):
        asked = ChangeRequest((SentText("a.yaml", "x" * size),))
        client.send_request("http://127.0.0.1:1", ChangeResponse, "apply", asked)
    assert given == [120, 180]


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
    assert "".join(name for name, labels in OBJECTS.items() if all(each.matches(labels) for each in wanted)) == chosen


@pytest.mark.parametrize("selector", ["app=a b", "=web", "app in v1", "app=web,"])
def test_what_is_no_selector(selector: str) -> None:
    with pytest.raises(ConfigError, match="is not a label selector"):
        read_selector(selector)
