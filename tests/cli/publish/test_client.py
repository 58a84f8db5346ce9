"""The requests of ``meshd publish`` to the control plane."""

from __future__ import annotations

import json

import pytest

from meshd.cli.publish.client import Change, report
from meshd.cli.publish.plan import Plan
from meshd.config.documents.publish import Destination, Site
from meshd.errors import StartError
from meshd.protocol.messages.operator import CONTROL_PLANE, ObjectName
from tests.support.fakes.console import Console

OBJECTS = "/debug/objects?for=sites"


@pytest.fixture(autouse=True)
def _no_proxies(console: Console) -> None:
    console.answers["/debug/nodes"] = (200, b'{"nodes": []}')


def test_a_rejected_request_shows_its_reason(console: Console) -> None:
    console.answers[OBJECTS] = (400, json.dumps({"code": "bad_request", "message": "a problem"}).encode())
    with pytest.raises(StartError, match="a problem") as raised:
        Change.read(console.url, dry_run=False, force=False)
    assert raised.value.exit_code == 1


def test_a_dry_run_names_what_it_would_delete(console: Console, capsys) -> None:
    console.answers[OBJECTS] = (200, b'{"version": "1"}')
    console.answers["/debug/apply"] = (200, b'{"version": "1", "changes": [{"object": "a", "action": "deleted"}]}')
    gateway = {"kind": "Gateway", "apiVersion": "v1", "metadata": {"name": "a", "namespace": "edge"}}
    plan = Plan((gateway,), (ObjectName("Secret", "old", "edge"),), site=Site("a.test"), notes=("a note",))
    Change.read(console.url, dry_run=True, force=False).send(lambda _: plan)
    output = capsys.readouterr()
    assert "kind: Gateway" in output.out
    assert output.err == "meshd: this would also delete Secret edge/old\nmeshd: a note\n"


@pytest.mark.parametrize("https", [False, True], ids=["plain", "with --cert"])
def test_only_a_site_without_https_gets_advice_about_acme(console: Console, capsys, https: bool) -> None:
    console.answers[OBJECTS] = (200, b'{"version": "1", "acme": false}')
    change = Change.read(console.url, dry_run=True, force=False)
    report(change, Plan((), site=Site("shop.example.com", https=https)), Destination("shop", 80), "", 0)
    assert ("has no HTTPS" in capsys.readouterr().err) is not https


@pytest.mark.parametrize(
    ("code", "origin", "summary"),
    [
        ("MD0262", "Password edge/a", "is published, but requests can bypass an access policy"),
        ("MD0262", "Password edge/opened-by-the-site", "is published, but requests can bypass an access policy"),
        ("MD0262", "Password edge/other", "is published"),
        ("IST0106", "Password edge/a", "is published, but does not work yet"),
    ],
)
def test_the_summary_says_what_is_wrong(console: Console, capsys, code: str, origin: str, summary: str) -> None:
    rejected = [{"proxy": CONTROL_PLANE, "resource": "Password edge/opened-by-the-site", "problem": "a"}]
    findings = [{"code": code, "level": "Error", "message": "the cause", "origin": origin}]
    console.answers[OBJECTS] = (200, b'{"version": "1"}')
    console.answers["/debug/wait"] = (200, json.dumps({"version": "1", "done": True, "rejected": rejected}).encode())
    console.answers["/debug/findings"] = (200, json.dumps(findings).encode())
    plan = Plan(({"kind": "Password", "metadata": {"namespace": "edge", "name": "a"}},), site=Site("a.test"))
    is_done = report(Change.read(console.url, dry_run=False, force=False), plan, Destination("shop", 80), "1", 0)
    messages = capsys.readouterr().err
    assert messages.endswith(f"http://a.test/ {summary}\n")
    assert is_done == (summary == "is published") == ("the cause" not in messages)
