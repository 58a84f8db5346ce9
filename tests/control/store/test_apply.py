"""A store that has its say is asked first, and what it objects to is not written."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, TypeVar

import attrs
import pytest

from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Key
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.store.apply import (
    ApplyOptions,
    ChangeDependencies,
    ConfigurationChange,
    ConfigurationChanger,
    DryRunResult,
    Refused,
)
from meshd.control.store.changes import Change, ConfigurationHistory
from meshd.control.store.history import History, VersionHistory
from meshd.control.store.plan import Held, NotWritable, Plan, Present
from meshd.protocol.messages.operator import SentText

ROUTE = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec: {hosts: [reviews], http: [{directResponse: {status: 200}}]}
"""
T = TypeVar("T")


@attrs.define
class FakeKeeper:
    """Objects to what it is told to."""

    refused: tuple[Finding, ...] = ()
    found: tuple[Finding, ...] = ()
    full: bool = False
    written: list[ApplyOptions] = attrs.field(factory=list)

    def read_text(self, _name: str) -> bytes | None:
        return None

    def keys_of(self, _names: Iterable[str]) -> tuple[Key, ...]:
        return ()

    async def present(self, _keys: Iterable[Key]) -> Present:
        return Present(Held(), str, str, lambda _name: None)

    async def rehearse(self, plan: Plan, way: ApplyOptions) -> DryRunResult:
        async def write() -> None:
            if self.full:
                raise NotWritable("it is full")
            self.written.append(way)

        return DryRunResult(plan, write, self.refused, self.found)


async def work(function: Callable[[], T], /) -> T:
    return function()


async def apply(keeper: FakeKeeper, directory: Path, **wish: Any) -> list[str]:
    """Apply the route; returns what the audit log has of it."""
    audit: list[str] = []
    ground = ChangeDependencies(
        shelf=None,
        elsewhere="",
        held=Held,
        name_of=str,
        documents=lambda: (),
        judge=lambda _before, _after: (),
        look=lambda: None,
        settled=lambda: True,
        record=lambda event, **_: audit.append(event),
        work=work,
        keeper=keeper,
    )
    chronicle = VersionHistory(History(directory), work, lambda: 0.0)
    chronicle.past = ConfigurationHistory(changes=(Change("1", 0.0),))
    who = ConfigurationChange(Operator("anna", Role.EDITOR), "apply", **wish)
    try:
        await ConfigurationChanger(ground, chronicle).apply([SentText("sent.yaml", ROUTE)], "default", who)
    except NotWritable:
        audit.append("refused")
    return audit


async def test_what_it_does_not_take_is_not_written(tmp_path: Path) -> None:
    wrong = (Finding("MD0130", Level.ERROR, "no"),)
    for keeper, code in ((FakeKeeper(refused=wrong), "unusable"), (FakeKeeper(found=wrong), "refused")):
        with pytest.raises(Refused) as raised:
            await apply(keeper, tmp_path)
        assert (raised.value.code, raised.value.findings, keeper.written) == (code, wrong, [])
    # On what it merely warns of one can insist, and on nothing else.
    keeper = FakeKeeper(found=wrong)
    assert await apply(keeper, tmp_path, force=True) == ["configuration_changed"]
    assert keeper.written == [ApplyOptions(force=True)]
    with pytest.raises(Refused):
        await apply(FakeKeeper(refused=wrong), tmp_path, force=True)


async def test_a_rehearsal_is_all_that_a_dry_run_is(tmp_path: Path) -> None:
    keeper = FakeKeeper(found=(Finding("MD0130", Level.ERROR, "no"),))
    assert (await apply(keeper, tmp_path, dry_run=True), keeper.written) == ([], [])


async def test_the_audit_log_says_what_was_not_done(tmp_path: Path) -> None:
    said = await apply(FakeKeeper(full=True), tmp_path)
    assert said == ["configuration_changed", "configuration_not_changed", "refused"]
