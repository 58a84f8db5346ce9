"""The story's form: what is marked, what is dim, what is only counted, and that no terminal obeys a stranger."""

from __future__ import annotations

import os
import re
import shlex
from pathlib import Path

import pytest

from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.analysis.explain.text import explanation_text
from meshd.unknown import UNKNOWN, UnknownResult
from tests.support.builders.analysis import configuration, explained
from tests.support.builders.resources import virtual_service
from tests.support.system.commands import invoke

RULES = virtual_service(
    "".join(
        f"""
  - match: [{{uri: {{exact: /{number}}}}}]
    directResponse: {{status: 200, body: {{string: "number {number}"}}}}
"""
        for number in range(12)
    )
)


def test_many_rules_that_do_not_match_are_counted() -> None:
    found = explained(RULES, "http://reviews/11", from_="default/web")
    short, whole = explanation_text(found), explanation_text(found, verbose=True)
    assert short.count("\n - rule ") == 8
    assert re.search(r"\n - +and 3 more that do not match \(-v shows them\)\n > rule 11", short)
    assert whole.count("\n - rule ") == 11
    assert "\n > rule 11" in short
    assert "direct-response 200: this proxy responds itself with 'number 11'" in short


def test_verbose_shows_chains_and_headers() -> None:
    found = explained("", "http://reviews/", from_="default/web")
    short, whole = explanation_text(found), explanation_text(found, verbose=True)
    assert " - filter chain" not in short
    assert " - filter chain  virtualInbound" in whole
    assert "header        x-request-id: (a new one)" in whole
    assert "x-request-id" not in short


def test_a_session_says_by_what_it_stays() -> None:
    rule = """
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: reviews}
spec:
  parentRefs: [{group: "", kind: Service, name: reviews}]
  rules:
  - backendRefs: [{name: reviews, port: 80}]
    sessionPersistence: {sessionName: stay, absoluteTimeout: 1h}
"""
    text = explanation_text(explained(rule, "http://reviews/", from_="default/web"))
    assert "   session       uses the same endpoint again by the cookie stay, for 3600 s\n" in text


def test_colours_only_where_they_are_wanted() -> None:
    found = explained(RULES, "http://reviews/1", from_="default/web")
    assert "\x1b" not in explanation_text(found)
    lines = explanation_text(found, colour=True).splitlines()
    (taken,) = (line for line in lines if " > " in line)
    (passed,) = (line for line in lines if " - rule 0" in line)
    assert taken.startswith("\x1b[1m")
    assert passed.startswith("\x1b[2m")
    assert any(line.startswith("\x1b[1;32mdirect-response 200\x1b[0m") for line in lines)
    assert any(
        "\x1b[1;31mno-route 404\x1b[0m" in line for line in explanation_text(explained(RULES), colour=True).splitlines()
    )


@pytest.mark.parametrize("verbose", [False, True])
def test_nothing_of_a_stranger_reaches_the_terminal_as_it_is(verbose: bool) -> None:
    question = ExplainRequest.of(
        {"url": "http://evil.example/\x1b[2J?\x07", "headers": {"x-evil": "\x1b]0;gotcha\x07"}}
    )
    text = explanation_text(
        explain(configuration(RULES.replace("- match: [{uri: {exact: /1}}]", "- name: r")), question), verbose=verbose
    )
    assert all(character.isprintable() or character == "\n" for character in text)


def test_what_changes_on_the_way_up() -> None:
    rule = virtual_service("""
  - route: [{destination: {host: reviews}}]
    rewrite: {uri: /new/, authority: other.example}
    timeout: 1.5s
    retries: {attempts: 0}
    headers:
      request: {set: {x-new: a}, remove: [end-user]}
      response: {set: {x-b: c}, remove: [server]}
    mirror: {host: reviews}
    mirrorPercentage: {value: 2.5}
    fault: {abort: {percentage: {value: 0.1}, grpcStatus: UNAVAILABLE}}
""")
    text = explanation_text(explained(rule, "http://reviews/x", from_="default/web", headers=["end-user: jason"]))
    for line in (
        "path          rewritten to /new/x",
        "host          rewritten to other.example",
        "fault         0.1 % of requests get gRPC status 14 here",
        "mirrored      to outbound|80||reviews.default.svc.cluster.local, 2.5 %",
        "request       x-new: a",
        "request       end-user is removed",
        "response      server is removed",
        "response      x-b is set to 'c'",
    ):
        assert f"   {line}\n" in text


def test_limits_that_were_set() -> None:
    rule = """
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: reviews}
spec:
  host: reviews
  trafficPolicy: {connectionPool: {tcp: {maxConnections: 1}, http: {http1MaxPendingRequests: 2, maxRetries: 3}}%s}
"""
    found = explained(rule % "", "http://reviews/", from_="default/web")
    assert (
        "limits        concurrently at most 1 connections, 2 requests waiting for a connection, 3 retries\n"
        in explanation_text(found)
    )
    found = explained(rule % ", retryBudget: {percent: 12.5}", "http://reviews/", from_="default/web")
    assert "2 requests waiting for a connection, 12.5 % retries, but at least 3\n" in explanation_text(found)
    assert found.hops[0].decision.to_json()["limits"]["max_pending_requests"] == 2


FOLDER = Path(__file__).parents[2] / "golden" / "explain"
RULE = re.compile(r"^-{10,}$\n?", re.MULTILINE)
STORIES = sorted(FOLDER.glob("*.txt"))


def tell(path: Path, directory: Path, monkeypatch: pytest.MonkeyPatch, *more: str) -> tuple[str, str, str, int]:
    """The command, what it should print, what it prints, and its exit code."""
    command, expected, config = RULE.split(path.read_text())
    (directory / "mesh.yaml").write_text(config)
    monkeypatch.chdir(directory)
    arguments = shlex.split(command.removeprefix("$ meshd "))
    result = invoke(*arguments, *more)
    if isinstance(result.exception, UnknownResult):
        return command.strip(), expected.strip(), f"{result.output}meshd: {result.exception}", UNKNOWN
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return command.strip(), expected.strip(), result.output.strip(), result.exit_code


@pytest.mark.fast_sample(9)
@pytest.mark.parametrize("path", STORIES, ids=lambda path: path.stem)
def test_story(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    command, expected, found, code = tell(path, tmp_path, monkeypatch)
    found = f"{found}\n\nexit code {code}"
    if os.environ.get("MESHD_UPDATE_GOLDEN"):
        source = RULE.split(path.read_text())[2]
        rule = "-" * 40
        path.write_text(f"{command}\n{rule}\n{found}\n{rule}\n{source}")
        return
    assert found == expected


def test_there_are_stories() -> None:
    assert len(STORIES) >= 15
