"""Converts the class or the shape of a kind to the OpenAPI schema of its CustomResourceDefinition. Pure.

The schema refuses only values that meshd also refuses. It never makes the API server remove
anything: an older release has stored objects without a schema, and the API server applies the schema when it reads
them. So each part keeps unknown fields, also a part that should be a list or a text. The webhook finds unknown fields.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated, Any, Final, get_args, get_origin

import attrs

from meshd.config.kinds.descriptions import SUPPORT, describe_default, describe_field, fields, paragraphs_of
from meshd.config.kinds.fields import Duration, IntOrString, Map, Range
from meshd.config.kinds.gateway_api import gateway, routes
from meshd.config.kinds.gateway_api.references import DefaultScope, SessionPersistence
from meshd.config.validation.shapes import AnyMapping, Choice, Fields, Integer, Items, Shape, Text, Texts
from meshd.durations import DURATION_PATTERN

Schema = dict[str, Any]

ANY: Final[Schema] = {"x-kubernetes-preserve-unknown-fields": True}
OPEN_OBJECT: Final[Schema] = {"type": "object", **ANY}
MAX_EXACT_NUMBER: Final = 2**53
"""The API server stores the limits of numbers as floating-point numbers."""
_TYPES: Final = {str: "string", int: "integer", float: "number", bool: "boolean"}
_ALL_PATHS: Final = {"path": {"type": "PathPrefix", "value": "/"}}
DEFAULTS: Final[Mapping[tuple[type[Any], str], Any]] = {
    (gateway.Listener, "allowedRoutes"): {"namespaces": {"from": "Same"}},
    (gateway.AllowedRoutes, "namespaces"): {"from": "Same"},
    (gateway.AllowedListeners, "namespaces"): {"from": "None"},
    (gateway.GatewayAddress, "value"): None,
    (gateway.SubjectAltName, "hostname"): None,
    (gateway.SubjectAltName, "uri"): None,
    (routes.HTTPRoute, "rules"): [{"matches": [_ALL_PATHS]}],
    (routes.HTTPRouteRule, "matches"): [_ALL_PATHS],
    (routes.HTTPRouteMatch, "path"): _ALL_PATHS["path"],
}
"""The defaults of the Gateway API that are not the text or number in meshd's class. None: there is no default."""


def schema_of(cls: Any, *, defaults: bool = False) -> Schema:
    """The schema of a type.

    ``defaults``: the API server fills in missing fields. Other controllers of the Gateway API rely on this.
    """
    origin, arguments = get_origin(cls), [each for each in get_args(cls) if each is not type(None)]
    if origin is tuple:
        return {"type": "array", "items": schema_of(arguments[0], defaults=defaults), **ANY}
    if origin is Map:
        # The removal of a null would turn an invalid selector into a valid one that selects more.
        return OPEN_OBJECT | {"additionalProperties": schema_of(arguments[1], defaults=defaults) | {"nullable": True}}
    if cls in (IntOrString, IntOrString | None):
        return {"x-kubernetes-int-or-string": True}
    if origin is Annotated:
        return schema_of(arguments[0]) | _limits(arguments[1])
    if origin is not None:
        return schema_of(arguments[0], defaults=defaults)
    return _class_schema(cls, defaults=defaults) if attrs.has(cls) else _leaf_schema(cls)


def _limits(annotation: object) -> Schema:
    limits = {"minimum": annotation.minimum, "maximum": annotation.maximum} if isinstance(annotation, Range) else {}
    return {name: limit for name, limit in limits.items() if abs(limit) < MAX_EXACT_NUMBER}


def _leaf_schema(cls: Any) -> Schema:
    if cls is Any:
        return dict(ANY)
    if cls is Duration:
        description = "A duration, such as 2s, 100ms or 1h30m."
        return {"description": description, "type": "string", "pattern": f"^(0|{DURATION_PATTERN})$", **ANY}
    if issubclass(cls, StrEnum):
        return {"type": "string", "enum": [each.value for each in cls], **ANY}
    return {"type": _TYPES[cls], **ANY}


def _class_schema(cls: type[Any], *, defaults: bool) -> Schema:
    schema = dict(OPEN_OBJECT)
    # The fields of SessionPersistence differ between the releases of the Gateway API.
    if cls is SessionPersistence:
        return schema
    properties = {name: _field_schema(cls, name, field, defaults=defaults) for name, field in fields(cls)}
    unsupported = {name for group in SUPPORT for name in getattr(cls, group, ())}
    for name, field in fields(cls):
        # Editors and kubectl explain show only the description. A reader assumes false.
        if field.default and name not in unsupported and (default := describe_default(field)):
            properties[name] = _described(properties[name], f"The default is {default}.")
    for name in sorted(unsupported - properties.keys()):
        properties[name] = ANY | {"nullable": True}
    properties = {name: _described(each, describe_field(cls, name)) for name, each in properties.items()}
    properties |= {old: dict(properties[name]) for old, name in getattr(cls, "OLD_NAMES", {}).items()}
    properties |= {name: ANY | {"nullable": True} for name in sorted(getattr(cls, "BOOKKEEPING", ()))}
    required = [name for name, field in fields(cls) if field.default is attrs.NOTHING]
    return schema | ({"properties": properties} if properties else {}) | ({"required": required} if required else {})


def _described(schema: Schema, description: str) -> Schema:
    """The description of a type, such as the format of a duration, follows that of the field."""
    rest = dict(schema)
    text = f"{description} {rest.pop('description', '')}".strip()
    return {"description": text, **rest} if text else rest


def schema_of_kind(cls: type[Any], *, defaults: bool) -> Schema:
    """The schema of a kind's class, with its purpose."""
    return _described(schema_of(cls, defaults=defaults), " ".join(paragraphs_of(cls)))


def _field_schema(cls: type[Any], name: str, field: Any, *, defaults: bool) -> Schema:
    schema = schema_of(field.type, defaults=defaults)
    if name in getattr(cls, "NULL_ITEMS", ()) and "items" in schema:
        schema["items"] |= {"nullable": True}
    if not defaults:
        return schema if field.default is attrs.NOTHING else _make_nullable(schema)
    if name in getattr(cls, "REFUSED", ()):
        return schema  # The API server would add the default to each resource, and earlier releases would reject it.
    default: object = None
    if isinstance(field.default, str) and not isinstance(field.default, DefaultScope):
        default = str(field.default)
    elif type(field.default) is int:
        default = field.default
    default = DEFAULTS.get((cls, name), default)
    return schema if default is None else schema | {"default": default}


def _make_nullable(schema: Schema) -> Schema:
    # Null means that a field is absent. The API server would refuse it for an enumeration, so there it removes it.
    return schema if "enum" in schema else schema | {"nullable": True}


def schema_of_shape(shape: Shape) -> Schema:
    """The schema of a kind that has no class."""
    match shape:
        case Text():
            return schema_of(str) | ({"pattern": f"^({shape.pattern})$"} if shape.pattern else {})
        case Choice():
            return schema_of(str) | {"enum": list(shape.words)}
        case Integer():
            return schema_of(int) | _limits(Range(shape.minimum, shape.maximum))
        case AnyMapping():
            return dict(OPEN_OBJECT)
        case Items():
            return {"type": "array", "items": schema_of_shape(shape.item), **ANY}
        case Texts():
            return schema_of(Map[str, str])
        case Fields():
            schemas = {name: schema_of_shape(each) for name, each in shape.known.items()}
            properties = {
                name: each if name in shape.required else _make_nullable(each) for name, each in schemas.items()
            }
            return (
                OPEN_OBJECT
                | {"properties": properties}
                | ({"required": list(shape.required)} if shape.required else {})
            )
