"""The substitutes for an invalid rule or handler, the most exact one first (``config/documents/substitute.py``). Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from meshd.features.mixer.model.rules import CHECKING_KINDS, PERMISSION_DENIED


def rule_substitutes(spec: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    """The actions of a rule, for all requests if its condition has an error."""
    listed = spec.get("actions")
    actions = [
        {"handler": each["handler"], "instances": each.get("instances") or ["missing"]}
        for each in (listed if isinstance(listed, list) else ())
        if isinstance(each, dict) and isinstance(each.get("handler"), str)
    ]
    yield {"match": spec.get("match"), "actions": actions}
    yield {"actions": actions}


def handler_substitutes(spec: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    """A handler that refuses every request, instead of one that refuses some."""
    if str(spec.get("compiledAdapter")) in CHECKING_KINDS:
        status = {"code": PERMISSION_DENIED, "message": "this handler is invalid or not supported"}
        yield {"compiledAdapter": "denier", "params": {"status": status}}
