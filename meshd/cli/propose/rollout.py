"""``meshd propose --dry-run``, ``status`` and ``enforce``: tries proposed policies in the mesh before they refuse calls."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable
from typing import Any, Final

import yaml

from meshd.cli.clients.traffic import evaluate
from meshd.cli.config.client import ask, find
from meshd.errors import StartError
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.operator import ChangeRequest, ChangeResponse, ObjectRow, SentText

DRY_RUN: Final = "istio.io/dry-run"
PROPOSED: Final = "meshd.dev/proposed"
"""An annotation of policies that were proposed and applied in dry run: the time, in seconds since the epoch."""
KIND: Final = "authorizationpolicies"
NAME: Final = "proposed policies"

Resource = dict[str, Any]


def apply_in_dry_run(text: str, control: str) -> ChangeResponse:
    """Apply policies so that they count what they would refuse, and refuse nothing.

    Args:
        text: The policies as YAML.
        control: The control plane.

    Raises:
        StartError: the mesh has another policy with the same name, or the control plane rejects the change.
    """
    now = str(int(time.time()))  # noqa: TID251 - a one-shot command is its own composition root
    policies: list[Resource] = list(yaml.safe_load_all(text))
    present = find(control, {KIND: []}, "", "", texts=True)
    others = {f"{row.namespace}/{row.name}" for row in present} - {_name(each) for each in _in_dry_run(present)}
    if taken := sorted(others & {_name(each) for each in policies}):
        # A policy in force must not be replaced by one that refuses nothing.
        raise StartError(f"the mesh already has a policy {taken[0]}: rename it, or apply the proposal from a file")
    for each in policies:
        each["metadata"]["annotations"] = {DRY_RUN: "true", PROPOSED: now}
    return _apply(policies, control)


def _in_dry_run(rows: Iterable[ObjectRow]) -> list[Resource]:
    """The proposed policies that refuse nothing yet."""
    found: list[Resource] = [json.loads(row.value) for row in rows if row.value]
    return [each for each in found if PROPOSED in (each["metadata"].get("annotations") or {})]


def refused_since(control: str) -> TrafficResponse:
    """What the policies in dry run would have done to the calls since they were applied.

    Raises:
        StartError: there are no such policies, or no calls.
    """
    policies = _some(control)
    begin = min(int(each["metadata"]["annotations"][PROPOSED]) for each in policies)
    now = time.time()  # noqa: TID251 - a one-shot command is its own composition root
    files = (SentText(NAME, _text(map(_enforced, policies))),)
    return evaluate(TrafficRequest(max(1, int(now - begin)), files), control)


def enforce(control: str) -> ChangeResponse:
    """Let the policies in dry run refuse calls.

    Raises:
        StartError: there are no such policies, or the control plane rejects the change.
    """
    return _apply(map(_enforced, _some(control)), control)


def _some(control: str) -> list[Resource]:
    policies = _in_dry_run(find(control, {KIND: []}, "", "", texts=True))
    if not policies:
        raise StartError(
            "there are no proposed policies in dry run: see `meshd propose policies --dry-run`", exit_code=1
        )
    return policies


def _enforced(policy: Resource) -> Resource:
    """The same policy without dry run."""
    metadata = policy["metadata"]
    others = {key: value for key, value in metadata["annotations"].items() if key not in {DRY_RUN, PROPOSED}}
    return {**policy, "metadata": {**metadata, "annotations": others}}


def _apply(policies: Iterable[Resource], control: str) -> ChangeResponse:
    return ask(control, ChangeResponse, "apply", ChangeRequest((SentText(NAME, _text(policies)),)))


def _text(policies: Iterable[Resource]) -> str:
    return "\n---\n".join(map(json.dumps, policies))


def _name(policy: Resource) -> str:
    return f"{policy['metadata']['namespace']}/{policy['metadata']['name']}"
