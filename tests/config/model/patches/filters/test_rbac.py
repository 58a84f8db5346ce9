"""Access rules of EnvoyFilters at sidecars, and the cases in which they must not let a request pass."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.analysis.explain.text import explanation_text
from meshd.config.kinds.fields import Map
from meshd.config.model.patches.filters.rbac import read_connection_rules
from meshd.config.model.patches.translation import translate
from meshd.config.model.patches.values import Message
from meshd.testing import Mesh
from tests.support.builders.analysis import explained
from tests.support.builders.documents import documents
from tests.support.builders.envoy import RBAC, access, block, path, per_filter, policy, route_patch, stored, typed
from tests.support.builders.envoy_filters import authorizer, envoy_filter, inserted


def rules(action: str, **policies: Any) -> dict[str, Any]:
    return inserted(typed("rbac.v3.RBAC", rules=access(action, **policies)))


SHADOW = inserted(typed("rbac.v3.RBAC", shadow_rules=access("DENY", a=policy())))
RESULT = stored(RBAC, "istio_ext_authz_shadow_effective_policy_id", present_match=True)


@pytest.mark.parametrize(
    ("patches", "what"),
    [
        ([rules("LOG", a=policy())], "the field action"),
        ([rules("DENY", a=policy({"destination_port": 8080}))], "the field destination_port"),
        ([rules("DENY", a=policy(block("remote_ip", "10.0.0.1")))], "the field remote_ip"),
        ([rules("DENY", a=policy(principal=block("remote_ip", "10.0.0")))], "not an address block"),
        ([rules("DENY", a=policy({"or_rules": {"rules": []}}))], "the field rules, which must not be empty"),
        ([rules("ALLOW", a={"permissions": [{"any": True}]})], "the field principals"),
        ([rules("ALLOW", a=policy({"any": False}))], "the field any"),
        ([rules("ALLOW", a={**policy(), "condition": {}})], "the field condition"),
        ([rules("DENY", a=policy({"metadata": RESULT}))], "whose metadata meshd does not have"),
        ([inserted(typed("rbac.v3.RBAC", matcher={}))], "the field matcher"),
        ([route_patch("a", per_filter(RBAC, "rbac.v3.RBACPerRoute", rbac={"rules": {}}))], "Istio's own filter"),
        ([SHADOW, inserted(authorizer(filter_enabled_metadata=RESULT))], "which no filter of this resource stores"),
    ],
)
def test_losses(patches: list[dict[str, Any]], what: str) -> None:
    (part,) = translate(*documents(envoy_filter(*patches))).unsupported
    assert what in part.what


async def statuses(mesh: Mesh, text: str) -> list[int]:
    mesh.put(text)
    mesh.service("web"), mesh.service("client"), mesh.service("other")
    return [(await mesh.call(each, "GET http://web:9080/")).status for each in ("client", "other")]


@pytest.mark.slow
async def test_the_identity_of_a_caller(mesh: Mesh) -> None:
    client = {"authenticated": {"principal_name": {"exact": "spiffe://cluster.local/ns/default/sa/client"}}}
    assert await statuses(mesh, envoy_filter(rules("ALLOW", a=policy(principal=client)), app="web")) == [200, 403]


@pytest.mark.slow
def test_explain_names_the_policy() -> None:
    found = explained(envoy_filter(rules("DENY", all=policy(path(prefix="/")))), from_="default/web")
    assert not found.served
    assert "the DENY policy all matches" in explanation_text(found)


def test_a_network_filter_without_rules_checks_nothing_unlike_one_with_empty_rules() -> None:
    assert not list(read_connection_rules(Message(Map(), ())))
    assert list(read_connection_rules(Message(Map({"rules": Map()}), ())))
