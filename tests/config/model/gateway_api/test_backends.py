"""A ReferenceGrant permits only the references that it names."""

from __future__ import annotations

import pytest

from meshd.config.kinds.gateway_api.references import ReferenceGrant, ReferenceGrantFrom, ReferenceGrantTo
from meshd.config.model.gateway_api.backends import Grants, _covers
from meshd.config.yaml.document import Key
from tests.support.builders.documents import documents
from tests.support.builders.resources import document

GROUP = "gateway.networking.k8s.io"


def permits(namespace="store", referrer=(), target=()):
    spec = {
        "from": [{"group": GROUP, "kind": "HTTPRoute", "namespace": "edge", **dict(referrer)}],
        "to": [{"group": "", "kind": "Service", "name": "shop", **dict(target)}],
    }
    grants = Grants(documents(document("ReferenceGrant", spec, api=f"{GROUP}/v1beta1", namespace=namespace)))
    return grants.permit(Key(GROUP, "HTTPRoute", "edge", "web"), Key("", "Service", "store", "shop"))


@pytest.mark.parametrize(
    "other",
    [
        {"namespace": "edge"},
        *({"referrer": {part: "other"}} for part in ("group", "kind", "namespace")),
        *({"target": {part: "other"}} for part in ("group", "kind", "name")),
    ],
    ids=str,
)
def test_each_part_counts(other):
    assert permits()
    assert not permits(**other)


@pytest.mark.parametrize("name", [None, "", "web", "other"])
def test_a_grant_without_a_name_covers_all_objects(name):
    grant = ReferenceGrant((ReferenceGrantFrom(GROUP, "HTTPRoute", "a"),), (ReferenceGrantTo("", "Service", name),))
    assert _covers(grant, Key(GROUP, "HTTPRoute", "a", "route"), Key("", "Service", "b", "web")) == (name != "other")
