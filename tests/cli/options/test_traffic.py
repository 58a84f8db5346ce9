"""``meshd diff --traffic``: the effect of files on recorded calls."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from typer.testing import Result

from meshd.errors import StartError
from meshd.protocol.messages.evaluation import TrafficResponse
from meshd.telemetry.calls.file import write_calls
from meshd.unknown import Unknown, UnknownResult
from tests.support.builders.exchanges import recorded_calls
from tests.support.builders.traffic import GET, SERVICES, policy
from tests.support.system.commands import invoke


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("mesh.yaml").write_text(SERVICES)
    Path("new.yaml").write_text(policy("[{to: [{operation: {methods: [POST]}}]}]"))
    Path("calls.jsonl").write_bytes(b"".join(write_calls([recorded_calls(GET, 12)])))


def run(*arguments: str) -> Result:
    return invoke("diff", *arguments)


def test_calls_that_would_fail() -> None:
    found = run("-f", "new.yaml", "--traffic", "calls.jsonl", "--current", "mesh.yaml")
    assert found.exit_code == 3
    assert (
        "12 would get 403: page → reviews GET /reviews/*, AuthorizationPolicy default/reviews (new.yaml:5)"
        in found.output
    )
    found = run("-f", "new.yaml", "--traffic", "calls.jsonl", "--current", "mesh.yaml", "-o", "json")
    assert found.exit_code == 3
    assert json.loads(found.stdout)["failing"] == 12


def test_calls_that_the_time_limit_left_out_may_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    unknown = (Unknown("the time limit was reached", "use a shorter time"),)
    response = TrafficResponse("The time limit was reached", "{}", left_out=1, unknown=unknown)
    monkeypatch.setattr("meshd.cli.clients.traffic.evaluate_traffic", lambda *_: response)
    monkeypatch.setattr("meshd.cli.propose.rollout.evaluate_dry_run", lambda _: response)
    for found in (run("-f", "new.yaml", "--traffic", "1h"), invoke("propose", "status")):
        assert isinstance(found.exception, UnknownResult)


def test_a_value_that_the_file_does_not_have() -> None:
    Path("new.yaml").write_text(policy('[{when: [{key: "request.headers[x-tenant]", values: [acme]}]}]'))
    found = run("-f", "new.yaml", "--traffic", "calls.jsonl", "--current", "mesh.yaml", "-o", "json")
    assert isinstance(found.exception, UnknownResult)
    assert "the header x-tenant" in json.loads(found.stdout)["unknown"][0]["missing"]


def test_an_unchanged_configuration() -> None:
    found = run("-f", "mesh.yaml", "--traffic", "calls.jsonl", "--current", "mesh.yaml")
    assert (found.exit_code, found.output.splitlines()[-1]) == (0, "Nothing changes for them.")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--traffic", "calls.jsonl"], "give the files of the current configuration"),
        (["--current", "mesh.yaml"], "need --traffic"),
        (["-o", "json"], "need --traffic"),
    ],
)
def test_missing_flags(arguments: list[str], message: str) -> None:
    found = run("-f", "new.yaml", *arguments)
    assert found.exit_code == 2
    assert message in found.output


@pytest.mark.parametrize(
    ("record", "message"),
    [
        ("none", "cannot be read"),
        ("new.yaml", "expected recorded calls, or an access log"),
        ("mixed", "mixed:2: not a recorded call"),
    ],
)
def test_a_record_that_is_not_usable(record: str, message: str) -> None:
    Path("mixed").write_bytes(Path("calls.jsonl").read_bytes() + b"{}")
    found = run("-f", "new.yaml", "--traffic", record, "--current", "mesh.yaml")
    assert isinstance(found.exception, StartError)
    assert found.exception.exit_code == 65
    assert message in str(found.exception)


def test_a_duration_with_a_typing_error() -> None:
    found = run("-f", "new.yaml", "--traffic", "1hour")
    assert found.exit_code == 2
    assert "neither a duration, as in 1h, nor a file" in " ".join(found.output.replace("│", " ").split())
