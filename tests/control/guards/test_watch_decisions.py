"""Each decision of a guard, with exact numbers of calls and a store that can be late or fail."""

from __future__ import annotations

from types import SimpleNamespace

import attrs
import pytest
import trio

from meshd.config.kinds.problems import Level
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.graph.builder import CallReports
from meshd.control.graph.routes import RouteReports
from meshd.control.guards.causes import CallGraph
from meshd.control.guards.rises import Scope
from meshd.control.guards.watch import MAX_INTERRUPTION, UNDO_PERIOD, ChangeGuards
from meshd.control.store.apply import ChangeRefused
from meshd.control.store.plan import digest_of
from meshd.errors import MeshdError
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.protocol.messages.graph import Signals
from tests.support.builders.verdicts import GATEWAY, row

OLD, NEW = ({"a.yaml": digest_of(text), "b.yaml": digest_of(text)} for text in (b"old", b"new"))
ALL_CALLS = Scope(everything=True)
CONNECTIONS = Scope(everything=True, connections=True)
POLICY = Scope(everything=True, only_denies=True)
BLOG, SHOP, CART = {("blog", "/", 200): 500}, {("shop", "/", 200): 500}, {("shop", "/cart", 200): 2}
USUAL = BLOG | SHOP | CART
DENIED = {("shop", "/", 403): 500}


class Store:
    """The parts of a ``ConfigurationChanger`` that guards use."""

    def __init__(self):
        self.digests, self.is_settled, self.problem = OLD, True, ""
        self.history = SimpleNamespace(version="1", settled=True)
        self.undos = []
        self.before_undo = lambda: None
        self.deps = SimpleNamespace(
            content=lambda: self,
            settled=lambda: self.is_settled,
            source_problem=lambda: self.problem,
            record=lambda *_, **__: None,
        )

    def write(self, digests, version):
        self.digests, self.history.version = digests, version

    def refuse(self, error):
        def fail():
            raise error

        self.before_undo = fail

    async def undo(self, _texts, options):
        self.undos.append(options)
        self.before_undo()
        self.digests = OLD


class Control:
    """The guards of a control plane, which gets the reports of one gateway."""

    def __init__(self, directory):
        self.directory, self.store, self.now = directory, Store(), 1_000_000
        self.scope, self.route_gateway = ALL_CALLS, GATEWAY.id
        self.restart()

    def restart(self):
        self.guards = ChangeGuards(
            self.store,
            CallReports(),
            self.directory,
            wall_clock=lambda: self.now,
            name=lambda: "control",
            interval=lambda: 5.0,
            scope_of=lambda *_: self.scope,
            routes=RouteReports(),
            record=None,
            on_change=lambda *_: None,
        )

    def report(self, calls):
        self.now += 5
        rows = tuple(row(host, status, count) for (host, _, status), count in calls.items())
        self.guards.graph.add("door", GATEWAY, Signals(5.0, rows), self.now)
        for (host, path, status), count in calls.items():
            kind = CallKind(host, 80, method="GET", path=path, gateway=self.route_gateway, status=status)
            self.guards.routes.add(RecordedCalls(kind, count, self.now - 5, self.now), self.now)

    async def change(self, scope=ALL_CALLS, *, is_late=False, seconds=30):
        async def write():
            if not is_late:
                self.store.write(NEW, "2")
            plan = SimpleNamespace(steps=(), texts=dict.fromkeys(NEW, b"new"), expected=OLD)
            return SimpleNamespace(plan=plan, previous="1")

        for _ in range(6):
            self.report(USUAL)
        self.scope = scope
        _, self.id = await self.guards.guard(write, seconds, Operator("anna", Role.EDITOR))

    async def serve(self, seconds, calls=USUAL):
        """Report the calls every 5 s, let the guard decide once, and return its state."""
        for _ in range(seconds // 5):
            self.report(calls)
        with trio.move_on_after(3):
            await self.guards.run()
        status = await self.guards.status(self.id, 0)
        self.reason = status.reason
        return status.state


@pytest.fixture
def control(tmp_path):
    return Control(tmp_path)


async def test_a_guard_passes_only_after_the_last_report(autojump_clock, control):
    await control.change()
    assert await control.serve(30) == "watching"
    assert await control.serve(5) == "passed"


async def test_a_full_graph_proves_no_success(autojump_clock, control, monkeypatch):
    monkeypatch.setattr(CallReports, "left_out", lambda *_: 1)
    await control.change()
    assert await control.serve(35) == "uncertain"


def cart(status):
    return BLOG | SHOP | {("shop", "/cart", status): 2}


@pytest.mark.parametrize(
    ("scope", "calls", "state", "reason"),
    [
        (ALL_CALLS, BLOG | DENIED, "taken_back", "mesh/door → shop: 100% of the requests got a 4xx status"),
        (ALL_CALLS, cart(500), "taken_back", "/cart: all 12 requests failed"),
        (ALL_CALLS, cart(404), "taken_back", "/cart: all 12 requests got a 4xx status"),
        (POLICY, cart(403), "taken_back", "/cart"),
        (POLICY, cart(404), "uncertain", "no success was seen for"),
        (POLICY, cart(500), "uncertain", "no success was seen for"),
        (attrs.evolve(POLICY, connections=True), cart(404), "taken_back", "/cart"),
    ],
)
@pytest.mark.parametrize("route_gateway", [GATEWAY.id, ""])
async def test_failures_undo_a_change_that_can_cause_them(
    autojump_clock, control, route_gateway, scope, calls, state, reason
):
    control.route_gateway = route_gateway
    await control.change(scope)
    assert await control.serve(35, calls) == state
    assert reason in control.reason


@pytest.mark.parametrize(
    ("scope", "calls", "state", "reason"),
    [
        (CONNECTIONS, {}, "taken_back", "mesh/door: requests have stopped"),
        (CONNECTIONS, BLOG, "taken_back", "mesh/door: shop: requests have stopped"),
        (CONNECTIONS, USUAL, "passed", ""),
        (ALL_CALLS, BLOG, "uncertain", "the successful calls of mesh/door → shop have stopped"),
        (attrs.evolve(ALL_CALLS, loops=(("shop", "/cart"),)), cart(301), "taken_back", "redirects to itself"),
    ],
)
async def test_calls_that_end_without_a_failure(autojump_clock, control, scope, calls, state, reason):
    await control.change(scope)
    assert await control.serve(35, calls) == state
    assert reason in control.reason


@pytest.mark.parametrize(("seconds", "remaining"), [(10, 60), (100, 100)])
async def test_reports_that_a_restart_has_lost_undo_nothing(autojump_clock, control, seconds, remaining):
    await control.change(CONNECTIONS, seconds=seconds)
    control.restart()
    assert await control.serve(0) == "watching"
    assert await control.serve(remaining, {}) == "watching"
    assert await control.serve(5, {}) == "uncertain"


async def test_a_guard_does_not_resume_long_after_its_end(autojump_clock, control):
    await control.change()
    control.now += 2 * MAX_INTERRUPTION
    control.restart()
    assert await control.serve(10, DENIED) == "uncertain"
    assert control.store.undos == []
    assert [each.state for each in control.guards.check()] == ["warning"]


@pytest.mark.parametrize(
    ("version", "is_settled", "problem", "state"),
    [
        ("3", True, "", "replaced"),
        ("", True, "", "watching"),
        ("3", False, "", "watching"),
        ("3", True, "a", "watching"),
    ],
)
async def test_only_a_complete_store_shows_a_later_change(autojump_clock, control, version, is_settled, problem, state):
    await control.change()
    control.store.write(OLD, version)
    control.store.is_settled, control.store.problem = is_settled, problem
    assert await control.serve(5) == state


@pytest.mark.parametrize("incomplete", ["", "store", "history"])
async def test_a_change_that_is_read_back_late(autojump_clock, control, incomplete):
    store = control.store
    await control.change(is_late=True)
    assert await control.serve(5) == "watching"
    store.write(NEW, "2")
    store.is_settled, store.history.settled = incomplete != "store", incomplete != "history"
    assert await control.serve(5) == "watching"
    store.write(OLD, "3")
    store.is_settled = store.history.settled = True
    assert await control.serve(5) == ("watching" if incomplete else "replaced")


async def test_a_change_is_replaced_before_it_is_read_back(autojump_clock, control):
    await control.change(is_late=True)
    control.store.write({}, "3")
    assert await control.serve(5) == "replaced"


@pytest.mark.parametrize(("version", "force", "since"), [("2", True, "2"), ("3", False, "")])
async def test_the_undo_is_validated_after_another_change(autojump_clock, control, version, force, since):
    await control.change()
    control.store.write(NEW, version)
    assert await control.serve(10, DENIED) == "taken_back"
    assert [(each.force, each.since) for each in control.store.undos] == [(force, since)]


async def test_a_change_during_the_undo_leads_to_one_more_attempt(autojump_clock, control):
    def change_first():
        control.store.write(NEW, "3")
        findings = (SimpleNamespace(level=each, message=each.name) for each in (Level.WARNING, Level.ERROR))
        raise ChangeRefused("errors", "", tuple(findings))

    await control.change()
    control.store.before_undo = change_first
    assert await control.serve(10, DENIED) == "watching"
    assert await control.serve(0) == "failed"
    assert control.reason.endswith("that would cause errors: ERROR")


async def test_the_undo_is_repeated_after_a_restart_until_its_time_is_over(autojump_clock, control):
    await control.change()
    control.store.refuse(MeshdError("no response"))
    assert await control.serve(10, DENIED) == "watching"
    control.restart()
    assert await control.serve(0) == "watching"
    control.now += UNDO_PERIOD
    assert await control.serve(0) == "failed"
    assert len(control.store.undos) == 3


@pytest.mark.parametrize(("digests", "state"), [(OLD, "taken_back"), (OLD | {"a.yaml": "other"}, "replaced")])
async def test_an_undo_whose_response_was_lost(autojump_clock, control, digests, state):
    await control.change()
    control.store.refuse(MeshdError("no response"))
    await control.serve(10, DENIED)
    control.store.write(digests, "3")
    assert await control.serve(0) == state


async def test_the_excuse_of_one_service_is_none_for_the_routes_of_another(autojump_clock, control, monkeypatch):
    monkeypatch.setattr(CallGraph, "excused_services", lambda *_: frozenset({"blog"}))
    control.route_gateway = ""
    await control.change()
    assert await control.serve(35, cart(500)) == "taken_back"


async def test_errors_that_no_caller_sees_any_more_undo_nothing(autojump_clock, control):
    await control.change(POLICY, seconds=60)
    await control.serve(25, cart(500))
    assert await control.serve(20, BLOG | SHOP) == "watching"
