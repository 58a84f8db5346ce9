"""The output and the exit code of a guarded change, and the warning about recent calls."""

from __future__ import annotations

import pytest
import typer

from meshd.cli.clients import control
from meshd.cli.config import guard
from meshd.cli.config.client import RequestRejected
from meshd.errors import StartError
from meshd.net.clients.service import ServiceError
from meshd.protocol.messages.evaluation import TrafficResponse
from meshd.protocol.messages.operator import ChangeRequest, ChangeResponse, GuardResponse, ObjectChange, SentText

CHANGE = ChangeResponse("new", (ObjectChange("created", "AccessList default/keys"),), previous="old", guard="1")
UNKNOWN, UNREACHABLE = RequestRejected("unknown", (), 1), StartError("no response", exit_code=69)


@pytest.mark.parametrize(
    ("responses", "code", "text"),
    [
        (["watching", "passed"], 0, "the change stays: reason"),
        (["uncertain"], 4, "unknown, and the change stays: reason"),
        ([UNREACHABLE] * 30 + ["watching", UNKNOWN, "taken_back"], 3, "the change was rolled back: reason"),
        (["taken_back"], 3, "apply it without --guard"),
        (["replaced"], 1, "the guard has ended early: reason"),
        (["failed"], 1, "the guard has failed: reason"),
        ([UNKNOWN] * 31, 4, "the change is no longer guarded"),
        ([UNREACHABLE] * 31, 4, "the guard cannot be asked: no response; run `meshd check`"),
    ],
)
def test_a_pipeline_gets_the_result(monkeypatch, capsys, responses, code, text) -> None:
    remaining = iter(responses)

    def send_request(*_: object) -> GuardResponse:
        if isinstance(response := next(remaining), Exception):
            raise response
        return GuardResponse(response, "reason")

    monkeypatch.setattr(guard, "send_request", send_request)
    monkeypatch.setattr(guard, "RETRY_DELAY", 0.0)
    found, message = 0, ""
    try:
        guard.follow_guard(CHANGE, "")
    except (typer.Exit, StartError) as error:
        found, message = error.exit_code, str(error)
    assert (found, text in capsys.readouterr().err + message) == (code, True)


@pytest.mark.parametrize(("status", "reasons"), [(0, 1), (500, 1), (503, 1), (400, 0), (403, 0), (404, 0)])
def test_a_late_or_failed_replay_does_not_look_like_a_good_result(monkeypatch, status, reasons) -> None:
    def fail(_: object) -> None:
        raise ServiceError("the control plane", "has no result", status=status)

    monkeypatch.setattr(control, "run_async", fail)
    monkeypatch.setattr(control, "check_release", lambda _: None)
    request = ChangeRequest((SentText("new.yaml", "kind: Gateway"),))
    assert len(guard.replay_recent_calls(request, "http://127.0.0.1:1").unknown) == reasons


def test_only_a_change_with_failing_calls_has_a_warning(capsys) -> None:
    failing = TrafficResponse("7 would get 403", failing=7)
    guard.warn_of_failing_calls(TrafficResponse(), CHANGE, dry_run=False)
    guard.warn_of_failing_calls(failing, ChangeResponse("old", (ObjectChange("unchanged", "x"),)), dry_run=False)
    assert capsys.readouterr() == ("", "")
    guard.warn_of_failing_calls(failing, CHANGE, dry_run=False)
    assert capsys.readouterr().err.endswith("  7 would get 403\nmeshd: to undo the change: meshd rollback old\n")
    guard.warn_of_failing_calls(failing, CHANGE, dry_run=True)
    assert "undo" not in capsys.readouterr().err
    guard.warn_of_failing_calls(guard.NOT_REPLAYED, CHANGE, dry_run=False)
    assert "cannot tell whether recent calls would fail" in capsys.readouterr().err
