"""Proposed policies in dry run: they never replace a policy that refuses calls."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshd.cli.config.client import OutdatedPlan
from meshd.cli.propose import rollout
from meshd.cli.propose.rollout import PROPOSED_ANNOTATION, apply_in_dry_run, enforce_policies
from meshd.config.kinds.security import DRY_RUN
from meshd.errors import StartError
from meshd.protocol.messages.operator import ChangeRequest, ChangeResponse, ObjectRow, ObjectsResponse

POLICY = "kind: AuthorizationPolicy\nmetadata: {name: reviews, namespace: shop}\n"


class FakeControlPlane:
    """The policies of a control plane, and the changes that it gets."""

    def __init__(self, *policies: dict[str, Any]) -> None:
        self.policies = policies
        self.next_policies: tuple[dict[str, Any], ...] | None = None
        """What somebody else writes before the first change arrives."""
        self.searches = 0
        self.applied: list[Any] = []

    def find(self, *_: object, texts: bool = False, annotation: str = "") -> ObjectsResponse:
        self.searches += 1
        rows = tuple(
            ObjectRow(
                "AuthorizationPolicy",
                "security.istio.io/v1",
                origin="policies.yaml:1",
                namespace=each["metadata"]["namespace"],
                name=each["metadata"]["name"],
                value=json.dumps(each) if texts else "",
            )
            for each in self.policies
            if not annotation or annotation in each["metadata"]["annotations"]
        )
        return ObjectsResponse(f"read {self.searches}", rows)

    def ask(self, _control: str, _kind: type, _question: str, asked: ChangeRequest) -> ChangeResponse:
        assert asked.since == f"read {self.searches}"
        if self.next_policies is not None:
            self.policies, self.next_policies = self.next_policies, None
            raise OutdatedPlan("another version", (), 1)
        self.applied += [json.loads(text) for text in asked.texts[0].text.split("\n---\n")]
        return ChangeResponse("1a2b")


def policy(name: str, **annotations: str) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": "shop", "annotations": annotations}}


def connect(monkeypatch: pytest.MonkeyPatch, *policies: dict[str, Any]) -> FakeControlPlane:
    control_plane = FakeControlPlane(*policies)
    monkeypatch.setattr(rollout, "find_resources", control_plane.find)
    monkeypatch.setattr(rollout, "send_request", control_plane.ask)
    return control_plane


@pytest.mark.parametrize(
    "present", [policy("ratings"), policy("reviews", **{DRY_RUN: "true", PROPOSED_ANNOTATION: "1"})]
)
def test_a_policy_in_dry_run(monkeypatch: pytest.MonkeyPatch, present: dict[str, Any]) -> None:
    control_plane = connect(monkeypatch, present)
    apply_in_dry_run(POLICY, "")
    (applied,) = control_plane.applied
    assert applied["metadata"]["annotations"][DRY_RUN] == "true"
    assert control_plane.searches == 1


PROPOSED = policy("reviews", **{DRY_RUN: "true", PROPOSED_ANNOTATION: "1"})


@pytest.mark.parametrize("spec", [None, {"action": "ALLOW"}])
def test_only_an_equal_proposal_keeps_its_time(monkeypatch: pytest.MonkeyPatch, spec: object) -> None:
    control_plane = connect(monkeypatch, PROPOSED | {"spec": spec})
    apply_in_dry_run(POLICY, "")
    assert (control_plane.applied == [PROPOSED | {"kind": "AuthorizationPolicy"}]) == (spec is None)


def test_a_policy_that_was_just_enforced_is_not_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    connect(monkeypatch, PROPOSED).next_policies = (policy("reviews"),)
    with pytest.raises(StartError, match="already has a policy"):
        apply_in_dry_run(POLICY, "")


def test_a_proposal_that_has_just_changed_is_not_enforced(monkeypatch: pytest.MonkeyPatch) -> None:
    control_plane = connect(monkeypatch, PROPOSED)
    control_plane.next_policies = (PROPOSED, policy("ratings"))
    enforce_policies("")
    control_plane.next_policies = (PROPOSED | {"spec": {"action": "DENY"}},)
    with pytest.raises(StartError, match="have just changed"):
        enforce_policies("")
    assert control_plane.applied == [policy("reviews")]


@pytest.mark.parametrize("annotations", [{}, {PROPOSED_ANNOTATION: "1"}, {PROPOSED_ANNOTATION: "1", DRY_RUN: "false"}])
def test_a_policy_in_force_is_not_replaced(monkeypatch: pytest.MonkeyPatch, annotations: dict[str, str]) -> None:
    control_plane = connect(monkeypatch, policy("reviews", **annotations))
    with pytest.raises(StartError, match="the mesh already has a policy shop/reviews"):
        apply_in_dry_run(POLICY, "")
    assert control_plane.applied == []


def test_only_proposed_policies_are_enforced(monkeypatch: pytest.MonkeyPatch) -> None:
    proposed = policy("reviews", **{DRY_RUN: "true", PROPOSED_ANNOTATION: "1", "team": "a"})
    control_plane = connect(monkeypatch, policy("ratings", **{DRY_RUN: "true"}), proposed)
    enforce_policies("")
    assert control_plane.applied == [policy("reviews", team="a")]


def test_a_policy_for_the_laptop_keeps_its_annotation(monkeypatch: pytest.MonkeyPatch) -> None:
    control_plane = connect(monkeypatch)
    apply_in_dry_run(json.dumps(policy("db-tests", **{"meshd.dev/local": "true"})), "")
    assert control_plane.applied[0]["metadata"]["annotations"]["meshd.dev/local"] == "true"
