"""A command whose plan is outdated plans again, and overrides only what its user has seen."""

from __future__ import annotations

import ast
import time

import attrs
import pytest

from meshd.cli.config import generated
from meshd.cli.config.client import OutdatedPlan, RequestRejected
from meshd.cli.config.conflicts import MAX_ATTEMPTS
from meshd.cli.external.plan import Plan
from meshd.errors import MeshdError, StartError
from meshd.protocol.messages.operator import ChangeResponse, ObjectChange, ObjectName, ObjectRow
from tests.support.system.paths import ROOT

PLAN = Plan(
    writes=({"kind": "Gateway", "metadata": {"namespace": "default", "name": "a"}},),
    deletions=(ObjectName("Password.meshd.dev", "a"),),
)


@attrs.frozen
class Basis:
    """After each read, somebody else creates the next of ``later``."""

    later: tuple[ObjectRow, ...]
    rows: tuple[ObjectRow, ...] = ()
    control: str = ""
    reads: list[None] = attrs.field(factory=list)

    @property
    def version(self):
        return str(len(self.rows))

    def read_again(self):
        self.reads.append(None)
        return attrs.evolve(self, rows=self.later[: len(self.reads)])


def row(kind, name):
    return ObjectRow(kind, "v1", "default", name, "applied")


@pytest.fixture
def write(monkeypatch):
    """Returns the requests that the control plane has accepted."""
    monkeypatch.setattr(time, "sleep", lambda _: None)

    def write(*later, force=False, make_plan=lambda *_: PLAN, action="deleted", error=OutdatedPlan, fails=""):
        accepted = []

        def send_change(_control, path, request):
            if request.since != str(len(later) + len(accepted)) or path == fails:
                raise error("another version", (), 1)
            accepted.append((path, request))
            return ChangeResponse(str(len(later) + len(accepted)), (ObjectChange(action, "a"),))

        monkeypatch.setattr(generated, "send_change", send_change)
        generated.write_generated(Basis(later), make_plan, "sent", force=force, dry_run=False)
        return accepted

    return write


def test_the_last_plan_is_written_as_one_change(write):
    def make_plan(basis, _force):
        return attrs.evolve(PLAN, deletions=tuple(ObjectName(each.kind, each.name) for each in basis.rows))

    ((path, request),) = write(row("Secret", "b"), row("Secret", "c"), make_plan=make_plan)
    assert (path, len(request.texts), [each.name for each in request.objects]) == ("apply", 1, ["b", "c"])


@pytest.mark.parametrize(
    ("other", "is_forced"), [(row("Gateway", "b"), True), (row("Gateway", "a"), False), (row("Password", "a"), False)]
)
def test_force_does_not_override_what_has_just_changed(write, other, is_forced):
    forces = []
    ((_, request),) = write(other, force=True, make_plan=lambda _, force: forces.append(force) or PLAN)
    assert request.force == forces[-1] == is_forced


def test_force_does_not_cover_a_new_consequence(write):
    def make_plan(basis, _force):
        return attrs.evolve(PLAN, notes=tuple(f"this makes {each.name} public" for each in basis.rows))

    ((_, request),) = write(row("VirtualService", "b"), force=True, make_plan=make_plan)
    assert not request.force


def test_a_refusal_counts_only_if_nothing_has_changed_during_the_read(write):
    def make_plan(basis, _force):
        if not basis.rows:
            raise MeshdError("it was edited")
        return PLAN

    assert write(row("Gateway", "b"), make_plan=make_plan)
    with pytest.raises(MeshdError, match="it was edited") as raised:
        write(make_plan=make_plan)
    assert raised.type is MeshdError


def test_the_attempts_are_limited_and_only_for_conflicts(write):
    assert write(*[row("Secret", "b")] * (MAX_ATTEMPTS - 1))
    with pytest.raises(OutdatedPlan):
        write(*[row("Secret", "b")] * MAX_ATTEMPTS)
    with pytest.raises(RequestRejected):
        write(row("Secret", "b"), error=RequestRejected)


def test_a_control_plane_of_0_9_0_gets_the_deletions_in_a_second_request(write):
    assert [(path, bool(each.texts)) for path, each in write(action="created")] == [("apply", True), ("delete", False)]
    with pytest.raises(StartError, match="a part of the change is made"):
        write(action="created", fails="delete")


@pytest.mark.slow
def test_each_module_that_sends_a_change_plans_it_again():
    senders = {}
    for file in (ROOT / "meshd").rglob("*.py"):
        text = file.read_text()
        if "cli" in file.parts and ("ChangeResponse" in text or "send_change" in text):
            calls = [ast.unparse(node) for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call)]
            if any(call.startswith(("send_change(", "send_request(control, ChangeResponse")) for call in calls):
                senders[file.name] = "replan_on_conflict(" in text
    # ``send_change`` itself is in output.py.
    assert [name for name, replans in senders.items() if not replans] == ["output.py"]
