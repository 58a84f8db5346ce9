"""The requests of ``meshd publish`` to the control plane."""

from __future__ import annotations

import json

import attrs
import pytest

from meshd.cli.publish.client import Change, report
from meshd.cli.publish.plan import Plan
from meshd.config.documents.publish import Destination, Site
from meshd.errors import StartError
from meshd.protocol.messages.operator import CONTROL_PLANE, ObjectName
from tests.support.fakes.console import Console, ConsoleHandler

OBJECTS = "/debug/objects?for=sites"


@pytest.fixture(autouse=True)
def _no_proxies(console: Console) -> None:
    console.answers["/debug/nodes"] = (200, b'{"nodes": []}')


def test_a_rejected_request_shows_its_reason(console: Console) -> None:
    console.answers[OBJECTS] = (400, json.dumps({"code": "bad_request", "message": "a problem"}).encode())
    with pytest.raises(StartError, match="a problem") as raised:
        Change.read(console.url, dry_run=False, force=False)
    assert raised.value.exit_code == 1


def test_each_write_names_the_version_that_it_is_based_on(console: Console, capsys) -> None:
    """The control plane then refuses it if somebody has changed the configuration in the meantime."""
    writes = []

    class BusyConsole(ConsoleHandler):
        version = 0

        def do_POST(self) -> None:
            request = json.loads(self.rfile.read(int(self.headers["content-length"])))
            BusyConsole.version += 1
            if self.path == OBJECTS:
                self.reply(200, b'{"version": "read %d"}' % self.version)
            else:
                assert request.get("missing", False) == (self.path == "/debug/delete")
                writes.append((self.path, request.get("since")))
                self.reply(200, b'{"version": "written", "changes": [{"object": "a", "action": "created"}]}')

    console.RequestHandlerClass = BusyConsole
    change = Change.read(console.url, dry_run=False, force=True)
    plan = Plan(({"kind": "Gateway", "metadata": {"name": "a"}},), (ObjectName("Password", "a"),), notes=("a note",))
    change.send(plan)
    assert writes == [("/debug/apply", "read 1"), ("/debug/delete", "written")]
    writes.clear()
    change.send(Plan((), (ObjectName("Password", "a"),)))
    assert writes == [("/debug/delete", "read 1")]
    writes.clear()
    change.send(attrs.evolve(plan, site=Site("a.test")))
    assert writes == [("/debug/delete", "read 1"), ("/debug/apply", "written")]
    messages = capsys.readouterr().err
    assert "a note" in messages
    assert "version written" in messages


def test_a_dry_run_omits_the_findings_of_what_it_would_delete(console: Console, capsys) -> None:
    findings = [
        {"code": "IST0132", "level": "Warning", "message": f"about {name}", "origin": f"VirtualService edge/{name}"}
        for name in ("redirect", "other")
    ]
    console.answers[OBJECTS] = console.answers["/debug/delete"] = (200, b'{"version": "1"}')
    console.answers["/debug/apply"] = (200, json.dumps({"version": "1", "findings": findings}).encode())
    redirect = ObjectName("VirtualService.networking.istio.io", "redirect", "edge")
    plan = Plan(({"kind": "Gateway", "metadata": {"name": "a"}},), (redirect,), site=Site("a.test"))
    Change.read(console.url, dry_run=True, force=False).send(plan)
    output = "".join(capsys.readouterr())
    assert "about other" in output
    assert "about redirect" not in output


def test_the_end_of_a_redirect_reports_no_host_without_routes(console: Console, capsys) -> None:
    findings = [{"code": "MD0041", "level": "Info", "message": "no routes", "origin": "Gateway edge/a"}]
    console.answers[OBJECTS] = console.answers["/debug/apply"] = (200, b'{"version": "1"}')
    console.answers["/debug/delete"] = (200, json.dumps({"version": "1", "findings": findings}).encode())
    plan = Plan(
        ({"kind": "Gateway", "metadata": {"name": "a"}},), (ObjectName("VirtualService", "a"),), site=Site("a.test")
    )
    Change.read(console.url, dry_run=False, force=False).send(plan)
    assert "MD0041" not in "".join(capsys.readouterr())


@pytest.mark.parametrize("https", [False, True], ids=["plain", "with --cert"])
def test_only_a_site_without_https_gets_advice_about_acme(console: Console, capsys, https: bool) -> None:
    console.answers[OBJECTS] = (200, b'{"version": "1", "acme": false}')
    change = Change.read(console.url, dry_run=True, force=False)
    report(change, Plan((), site=Site("shop.example.com", https=https)), Destination("shop", 80), "", 0)
    assert ("has no HTTPS" in capsys.readouterr().err) is not https


@pytest.mark.parametrize(
    ("code", "origin", "summary"),
    [
        ("MD0262", "Password edge/a", "is published, but requests can bypass a protection"),
        ("MD0262", "Password edge/opened-by-the-site", "is published, but requests can bypass a protection"),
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
