"""``meshd propose --dry-run``, ``status`` and ``enforce``: tries proposed policies in the mesh before they refuse calls."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any, Final

from meshd.cli.clients.traffic import evaluate_traffic
from meshd.cli.clock import wall_clock
from meshd.cli.config.client import find_resources, send_request
from meshd.cli.config.conflicts import replan_on_conflict
from meshd.config.kinds.fields import DEFAULT_NAMESPACE, TRUE
from meshd.config.kinds.security import DRY_RUN
from meshd.config.yaml.parser import read_values
from meshd.errors import StartError
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.operator import ChangeRequest, ChangeResponse, ObjectRow, SentText

PROPOSED_ANNOTATION: Final = "meshd.dev/proposed"
"""An annotation of policies that were proposed and applied in dry run: the time, in seconds since the epoch."""
KIND: Final = "authorizationpolicies"
SOURCE_NAME: Final = "proposed policies"

Resource = dict[str, Any]


def apply_in_dry_run(text: str, control: str) -> ChangeResponse:
    """Apply policies so that they count what they would refuse, and refuse nothing.

    Args:
        text: The policies as YAML.
        control: The control plane.

    Raises:
        StartError: the mesh has another policy with the same name, or the control plane rejects the change.
    """
    return replan_on_conflict(lambda: _apply_in_dry_run(text, control))


def _apply_in_dry_run(text: str, control: str) -> ChangeResponse:
    now = str(int(wall_clock()))
    policies: list[Resource] = read_values(text)
    existing = find_resources(control, {KIND: []}, "", "", texts=True)
    replaceable = {_policy_name(each): each for each in _filter_dry_run(existing.objects)}
    others = {f"{row.namespace}/{row.name}" for row in existing.objects} - replaceable.keys()
    if conflicts := sorted(others & {_policy_name(each) for each in policies}):
        # A policy in force must not be replaced by one that refuses nothing.
        raise StartError(f"the mesh already has a policy {conflicts[0]}: rename it, or apply the proposal from a file")
    for each in policies:
        old = replaceable.get(_policy_name(each))
        # The calls since an equal proposal still count.
        is_same = old is not None and old.get("spec") == each.get("spec")
        began = old["metadata"]["annotations"][PROPOSED_ANNOTATION] if old and is_same else now
        each["metadata"].setdefault("annotations", {}).update({DRY_RUN: "true", PROPOSED_ANNOTATION: began})
    return _apply_policies(policies, existing.version, control)


def _filter_dry_run(rows: Iterable[ObjectRow]) -> list[Resource]:
    """The proposed policies that refuse nothing yet. A user can put one in force by editing its annotation."""
    resources: list[Resource] = [json.loads(row.value) for row in rows if row.value]
    annotated = ((each, each["metadata"].get("annotations") or {}) for each in resources)
    return [each for each, values in annotated if PROPOSED_ANNOTATION in values and values.get(DRY_RUN) in TRUE]


def evaluate_dry_run(control: str) -> TrafficResponse:
    """What the policies in dry run would have done to the calls since they were applied.

    Raises:
        StartError: there are no such policies, or no calls.
    """
    policies, _ = _dry_run_policies(control)
    begin = min(int(each["metadata"]["annotations"][PROPOSED_ANNOTATION]) for each in policies)
    now = wall_clock()
    files = (SentText(SOURCE_NAME, _policies_text(map(_without_dry_run, policies))),)
    return evaluate_traffic(TrafficRequest(max(1, int(now - begin)), files), control)


def enforce_policies(control: str) -> ChangeResponse:
    """Let the policies in dry run refuse calls.

    Raises:
        StartError: there are no such policies, or the control plane rejects the change.
    """
    confirmed, _ = _dry_run_policies(control)

    def attempt() -> ChangeResponse:
        policies, version = _dry_run_policies(control)
        if _specs(policies) != _specs(confirmed):
            reason = "nothing was changed, because the proposed policies have just changed"
            raise StartError(f"{reason}: check them with `meshd propose status`", exit_code=1)
        return _apply_policies(map(_without_dry_run, policies), version, control)

    return replan_on_conflict(attempt)


def _specs(policies: Iterable[Resource]) -> dict[str, object]:
    return {_policy_name(each): each.get("spec") for each in policies}


def _dry_run_policies(control: str) -> tuple[list[Resource], str]:
    """The proposed policies, and the version of the configuration."""
    found = find_resources(control, {KIND: []}, "", "", texts=True, annotation=PROPOSED_ANNOTATION)
    policies = _filter_dry_run(found.objects)
    if not policies:
        raise StartError(
            "there are no proposed policies in dry run: see `meshd propose policies --dry-run`", exit_code=1
        )
    return policies, found.version


def _without_dry_run(policy: Resource) -> Resource:
    metadata = policy["metadata"]
    others = {key: value for key, value in metadata["annotations"].items() if key not in {DRY_RUN, PROPOSED_ANNOTATION}}
    return {**policy, "metadata": {**metadata, "annotations": others}}


def _apply_policies(policies: Iterable[Resource], version: str, control: str) -> ChangeResponse:
    request = ChangeRequest((SentText(SOURCE_NAME, _policies_text(policies)),), since=version)
    return send_request(control, ChangeResponse, "apply", request)


def _policies_text(policies: Iterable[Resource]) -> str:
    return "\n---\n".join(map(json.dumps, policies))


def _policy_name(policy: Resource) -> str:
    return f"{policy['metadata'].get('namespace', DEFAULT_NAMESPACE)}/{policy['metadata']['name']}"
