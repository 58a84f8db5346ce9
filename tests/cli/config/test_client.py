"""What people hear when a change has no answer."""

from __future__ import annotations

from typing import NoReturn

import pytest

from meshd.cli.clients import control
from meshd.cli.config import client
from meshd.errors import StartError
from meshd.net.clients import Service, ServiceError
from meshd.protocol.messages.operator import ChangeRequest, ChangeResponse, SentText


@pytest.mark.parametrize(
    ("question", "error", "unsure"),
    [
        ("apply", ServiceError("it", "does not respond"), True),
        ("apply", ServiceError("it", "does not respond", unasked=True), False),
        ("apply", ServiceError("it", "responded with status 503", status=503), False),
        ("objects", ServiceError("it", "does not respond"), False),
    ],
)
def test_a_change_without_an_answer_may_have_been_made(
    question: str, error: ServiceError, unsure: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ask(*_: object, **__: object) -> NoReturn:
        raise StartError(str(error), exit_code=69) from error

    monkeypatch.setattr(control, "resolve_control_plane", lambda *_, **__: Service("it", "http://127.0.0.1:1"))
    monkeypatch.setattr(control, "ask", ask)
    with pytest.raises(StartError) as raised:
        client.ask("", ChangeResponse, question)
    assert ("check with `meshd history`" in str(raised.value), raised.value.exit_code) == (unsure, 69)


def test_a_large_request_has_more_time(monkeypatch: pytest.MonkeyPatch) -> None:
    given: list[float] = []

    def ask(service: Service, *_: object, **__: object) -> tuple[None]:
        given.append(service.limits.total)
        return (None,)

    monkeypatch.setattr(control, "resolve_control_plane", lambda *_, **__: Service("it", "http://127.0.0.1:1"))
    monkeypatch.setattr(control, "ask", ask)
    for size in (0, 2 << 20):
        asked = ChangeRequest((SentText("a.yaml", "x" * size),))
        client.ask("", ChangeResponse, "apply", asked)
    assert given == [120, 180]
