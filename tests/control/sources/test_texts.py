"""Objects of a cluster as texts that can be kept and compared."""

from __future__ import annotations

import json

import pytest

from meshd.config.documents.text import LAST_APPLIED
from meshd.config.kinds.registry import GATEWAY_API, NETWORKING
from meshd.config.yaml.document import Key
from meshd.control.sources.kubernetes.conversion import address_of, author_of, key_at, text_of


@pytest.mark.parametrize(
    ("key", "address"),
    [
        (Key(NETWORKING, "Gateway", "default", "door"), "kubernetes://default/Gateway/door"),
        (Key(GATEWAY_API, "Gateway", "default", "door"), f"kubernetes://default/Gateway.{GATEWAY_API}/door"),
        (Key(GATEWAY_API, "GatewayClass", "", "istio"), "kubernetes://GatewayClass/istio"),
    ],
)
def test_no_two_objects_are_at_one_place(key: Key, address: str) -> None:
    assert (address_of(key), key_at(address)) == (address, key)


def test_what_somebody_has_written_is_kept_and_nothing_else() -> None:
    metadata = {"name": "a", "uid": "1", "generation": 2, "labels": {}, "annotations": {LAST_APPLIED: "{}", "b": "c"}}
    value = {"kind": "X", "metadata": metadata, "spec": {"d": 1}, "status": {"e": 1}}
    assert json.loads(text_of(value)) == {
        "kind": "X",
        "metadata": {"name": "a", "annotations": {"b": "c"}},
        "spec": {"d": 1},
    }


def test_who_did_it_last() -> None:
    entries = [
        {"manager": "kubectl-edit", "time": "2026-01-02T00:00:00Z"},
        {"manager": "helm", "time": "2026-01-01T00:00:00Z"},
        {"manager": "istiod", "time": "2026-01-03T00:00:00Z", "subresource": "status"},
    ]
    assert (author_of({"managedFields": entries}), author_of({})) == ("kubectl", "")
