"""Writes the resources that ``meshd publish`` and ``meshd external`` generate from the present ones, as one change."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Protocol, Self, TypeVar

import attrs

from meshd.cli.clients.changes import after_change
from meshd.cli.config.client import OutdatedPlan
from meshd.cli.config.conflicts import replan_on_conflict
from meshd.cli.config.output import NOT_DONE, send_change
from meshd.config.documents.publish import Resource, resources_text
from meshd.errors import MeshdError, StartError
from meshd.protocol.messages.operator import ChangeRequest, ChangeResponse, ObjectName, ObjectRow, SentText


class Basis(Protocol):
    """The resources that a command has read."""

    @property
    def control(self) -> str: ...
    @property
    def rows(self) -> Sequence[ObjectRow]: ...
    @property
    def version(self) -> str: ...
    def read_again(self) -> Self: ...


class ResourcePlan(Protocol):
    """What a command wants to change, and what it tells the user about that."""

    @property
    def writes(self) -> Sequence[Resource]: ...
    @property
    def deletions(self) -> tuple[ObjectName, ...]: ...
    @property
    def notes(self) -> Sequence[str]: ...


B = TypeVar("B", bound=Basis)
P = TypeVar("P", bound=ResourcePlan)


def write_generated(
    first: B, make_plan: Callable[[B, bool], P], source: str, *, force: bool, dry_run: bool
) -> tuple[P, ChangeResponse]:
    """Plan a change and send it. After a conflict, read and plan again.

    Args:
        first: The resources for the first plan.
        make_plan: Gets the resources, and whether to override refusals.
        source: The file name in findings.
        force: It applies to what the first plan overrides, and not to what others have changed since.
        dry_run: Whether to change nothing.
    """
    bases = chain([first], iter(first.read_again, None))
    effects = []

    def plan_from(basis: B) -> tuple[P, bool]:
        plan = make_plan(basis, force)
        effects.append(_effect(basis, plan))
        if force and effects[-1] != effects[0]:
            return make_plan(basis, False), False
        return plan, force

    def attempt() -> tuple[P, ChangeResponse]:
        basis = next(bases)
        try:
            plan, is_forced = plan_from(basis)
        except MeshdError as error:
            # The resources may include only a part of another change, which looks like an edit by hand.
            if basis.read_again().version != basis.version:
                raise OutdatedPlan(str(error), (), NOT_DONE) from error
            raise
        texts = (SentText(source, resources_text(plan.writes)),) if plan.writes else ()
        request = ChangeRequest(
            texts, plan.deletions, dry_run=dry_run, force=is_forced, since=basis.version, missing=True
        )
        return plan, _send(basis.control, request)

    return replan_on_conflict(attempt)


def _effect(basis: Basis, plan: ResourcePlan) -> tuple[set[ObjectRow], Sequence[str]]:
    """The resources that a plan replaces or deletes, and its notes, which name the protections that it ends."""
    names = {(each["kind"], each["metadata"]["namespace"], each["metadata"]["name"]) for each in plan.writes}
    names |= {(each.kind.partition(".")[0], each.namespace, each.name) for each in plan.deletions}
    return {row for row in basis.rows if (row.kind, row.namespace, row.name) in names}, plan.notes


def _send(control: str, request: ChangeRequest) -> ChangeResponse:
    if not request.texts:
        return send_change(control, "delete", request) if request.objects else ChangeResponse(request.since)
    applied = send_change(control, "apply", request)
    if not request.objects or any(change.action == "deleted" for change in applied.changes):
        return applied
    # COMPAT(0.9.0): its control plane ignores the deletions of an apply.
    try:
        with after_change(not request.dry_run, "a part of the change is made"):
            deleted = send_change(control, "delete", attrs.evolve(request, texts=(), since=applied.version))
    except OutdatedPlan as error:
        raise StartError(f"a part of the change is made, but {error}", exit_code=error.exit_code) from error
    return attrs.evolve(deleted, changes=(*applied.changes, *deleted.changes), findings=applied.findings)
