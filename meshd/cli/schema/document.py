"""The JSON Schema of all kinds, for editors. Pure.

It is converted from the OpenAPI schemas of the CustomResourceDefinitions. Those keep unknown fields for the webhook;
this one rejects them. Like meshd, it accepts the documents of other programs.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Final

from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.fields import Metadata, UntypedResource
from meshd.config.kinds.registry import FOREIGN_KINDS, MESHD, UNSUPPORTED_GROUPS, Kind
from meshd.control.kubernetes.definitions.resources import SHAPES, spec_schema
from meshd.control.kubernetes.definitions.schema import Schema, schema_of
from meshd.testing.cases.schema import KIND, MeshTest

TEST_KIND: Final = Kind(MESHD, ("v1",), KIND, MeshTest, in_spec=False)
ALL_KINDS: Final = (*KINDS, *FOREIGN_KINDS, TEST_KIND)
_SHARED_KEYWORDS: Final = ("description", "type", "enum", "pattern", "minimum", "maximum", "required")


def schema_text() -> str:
    """The schema of one YAML document, as JSON."""
    api_versions = sorted({each for kind in ALL_KINDS for each in _api_versions(kind)})
    schema = {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "meshd",
        "type": ["object", "null"],
        # Editors offer the examples as completions.
        "properties": {
            "apiVersion": {"type": "string", "examples": api_versions},
            "kind": {"type": "string", "examples": sorted({kind.name for kind in ALL_KINDS})},
        },
        "dependencies": {"kind": ["apiVersion"], "metadata": ["kind"], "spec": ["kind"]},
        "allOf": list(_rules()),
        "definitions": {"metadata": _convert(schema_of(Metadata))},
    }
    return json.dumps(schema, indent=1) + "\n"


def _api_versions(kind: Kind) -> list[str]:
    return [f"{kind.group}/{each}".removeprefix("/") for each in kind.versions]


def _group_pattern(group: str) -> Schema:
    return {"type": "string", "pattern": f"^{re.escape(group)}/" if group else "^[^/]+$"}


def _rule(then: Schema, **conditions: Schema) -> Schema:
    return {"if": {"type": "object", "properties": conditions, "required": list(conditions)}, "then": then}


def _rules() -> Iterator[Schema]:
    lists = {"type": "string", "pattern": "List$"}
    yield _rule({"properties": {"items": {"items": {"$ref": "#"}}}}, kind=lists)
    for group in sorted({kind.group for kind in ALL_KINDS} - UNSUPPORTED_GROUPS):
        if group == MESHD or group.endswith("istio.io"):
            names = {"enum": [kind.name for kind in ALL_KINDS if kind.group == group]}
            unless_list = {"if": {"required": ["items"]}, "else": {"properties": {"kind": names}}}
            yield _rule(unless_list, apiVersion=_group_pattern(group))
    for kind in ALL_KINDS:
        if kind.resource is not UntypedResource or kind.name in SHAPES:
            yield _rule(_document_schema(kind), apiVersion=_group_pattern(kind.group), kind={"const": kind.name})


def _document_schema(kind: Kind) -> Schema:
    schema = _convert(spec_schema(kind))
    if kind.in_spec or kind.name in SHAPES:
        needs_spec = "required" in schema
        schema = {
            "properties": {"spec": schema if needs_spec else _nullable(schema)},
            "required": ["spec"] if needs_spec else [],
            "additionalProperties": False,
        }
    metadata: Schema = {"allOf": [{"$ref": "#/definitions/metadata"}], "type": "object"}
    if kind is TEST_KIND:
        _allow_short_forms(schema["properties"])
    else:
        schema["required"] = ["metadata", *schema.get("required", ())]
        metadata["required"] = ["name"]
    versions = {} if kind.resource is UntypedResource else {"enum": _api_versions(kind)}
    envelope = {"apiVersion": versions, "kind": {}, "metadata": metadata, "status": {}}
    return schema | {"properties": envelope | schema.get("properties", {})}


def _convert(openapi: Schema) -> Schema:
    schema: Schema = {name: openapi[name] for name in _SHARED_KEYWORDS if name in openapi}
    if openapi.get("x-kubernetes-int-or-string"):
        schema["type"] = ["integer", "string"]
    for name in ("items", "additionalProperties"):
        if name in openapi:
            inner = _convert(openapi[name])
            schema[name] = _nullable(inner) if openapi[name].get("nullable") else inner
    if "properties" in openapi:
        # Null means that a field is absent.
        schema["properties"] = {
            name: _convert(each) if name in openapi.get("required", ()) else _nullable(_convert(each))
            for name, each in openapi["properties"].items()
        }
        schema["additionalProperties"] = False
    return schema


def _nullable(schema: Schema) -> Schema:
    if "type" not in schema:
        return schema
    types = schema["type"] if isinstance(schema["type"], list) else [schema["type"]]
    return schema | {"type": [*types, "null"]} | ({"enum": [*schema["enum"], None]} if "enum" in schema else {})


def _allow_short_forms(fields: Schema) -> None:
    """Also accept what ``meshd.testing.cases.schema.expand`` expands. Field names are still checked."""
    case = fields["cases"]["items"]["properties"]
    expect = case["expect"]["properties"]
    for services in (fields["services"], case["given"]):
        service = services["additionalProperties"]["properties"]
        service.update(service["answers"]["items"]["properties"])
    for choice in (expect["status"], expect["servedBy"]):
        share = {"additionalProperties": {"type": ["number", "string"]}}
        choice.update(share)
        choice["properties"]["shares"].update(share)
    for each in (fields["config"], fields["services"], fields["names"], case["given"], *expect.values()):
        _allow_scalars(each)


def _allow_scalars(schema: Schema) -> None:
    children = [schema.get("items"), schema.get("additionalProperties"), *schema.get("properties", {}).values()]
    for child in filter(None, children):
        schema.pop("type", None)
        _allow_scalars(child)
