"""Converts the conditions and header operations of a Mixer rule to the fields of a HeaderPolicy. Pure."""

from __future__ import annotations

import re
from typing import Any, Final

from meshd.features.mixer.kinds import HeaderOperation, Operation
from meshd.features.mixer.language.parser import Call, Node, parse
from meshd.features.mixer.migration.expressions import Clause, Clauses, Comparison, Condition, attribute_of, constant_of
from meshd.features.mixer.migration.results import NotConvertible
from meshd.policy.headers.filter import immutable_header_reason

MATCH_FIELDS: Final = {
    "request.url_path": "uri",
    "request.method": "method",
    "request.host": "authority",
    "request.scheme": "scheme",
}
OPERATORS: Final = {
    "request.path": "%REQ(:PATH)%",
    "request.method": "%REQ(:METHOD)%",
    "request.host": "%REQ(:AUTHORITY)%",
    "request.scheme": "%REQ(:SCHEME)%",
    "request.useragent": "%REQ(USER-AGENT)%",
    "request.referer": "%REQ(REFERER)%",
    "request.id": "%REQ(X-REQUEST-ID)%",
    "source.ip": "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%",
    "origin.ip": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
    "connection.requested_server_name": "%REQUESTED_SERVER_NAME%",
}
PATH_HEADERS: Final = (":path",)
HOST_HEADERS: Final = (":authority", "host")
_HEADER: Final = re.compile(r"request\.headers\[(.+)\]")


def matches_of(clauses: Clauses) -> list[dict[str, Any]]:
    """The ``match`` of a rule; [] means every request.

    Raises:
        NotConvertible: A HeaderPolicy does not support a condition.
    """
    matches = [_match(clause) for clause in clauses]
    return [] if {} in matches else matches


def _match(clause: Clause) -> dict[str, Any]:
    match: dict[str, Any] = {}
    for condition in sorted(clause):
        name = condition.attribute
        header = _HEADER.fullmatch(name)
        if header is not None:
            field = match.setdefault("headers" if condition.holds else "withoutHeaders", {})
            key = header[1]
        else:
            if name not in MATCH_FIELDS or not condition.holds:
                raise NotConvertible(f"a HeaderPolicy does not support this condition on {name}")
            field, key = match, MATCH_FIELDS[name]
        if key in field:
            raise NotConvertible(f"it requires two values of {name}")
        field[key] = _string_match(condition)
    return match


def _string_match(condition: Condition) -> dict[str, str]:
    if condition.comparison is Comparison.PRESENT:
        return {}
    if len(condition.values) == 1 and condition.comparison is not Comparison.SUFFIX:
        return {"exact" if condition.comparison is Comparison.EQUAL else "prefix": condition.values[0]}
    before, after = {Comparison.PREFIX: ("", ".*"), Comparison.SUFFIX: (".*", "")}.get(condition.comparison, ("", ""))
    return {"regex": f"{before}({'|'.join(map(re.escape, condition.values))}){after}"}


def rewrite_of(operations: tuple[HeaderOperation, ...]) -> dict[str, Any]:
    """The rewrite for operations on HTTP/2's pseudo-headers for path and host; {} if there are none.

    Raises:
        NotConvertible: The new path is not the same for all requests.
    """
    rewrite: dict[str, Any] = {}
    for operation in operations:
        if operation.name.lower() not in {*PATH_HEADERS, *HOST_HEADERS}:
            continue
        if operation.operation is not Operation.REPLACE or len(operation.values) != 1:
            raise NotConvertible(f"a request has only one {operation.name}")
        text = text_of(parse(operation.values[0]))
        if operation.name.lower() in HOST_HEADERS:
            rewrite["authority"] = text
        elif "%" in text:
            raise NotConvertible("it computes a path from several values")
        else:
            rewrite["uriRegexRewrite"] = {"match": "^.*$", "rewrite": text.replace("\\", "\\\\")}
    return rewrite


def edits_of(operations: tuple[HeaderOperation, ...], *, request: bool) -> dict[str, Any]:
    """``set``, ``add`` and ``remove``.

    Raises:
        NotConvertible: A value cannot be written with operators, or the mesh itself needs the header.
    """
    edits: dict[str, Any] = {}
    for operation in operations:
        name = operation.name.lower()
        if request and name in {*PATH_HEADERS, *HOST_HEADERS}:
            continue
        reason = immutable_header_reason(name, request=request)
        if reason:
            raise NotConvertible(f"a HeaderPolicy cannot change {name}: it {reason}")
        if any(name in edits.get(verb, ()) for verb in ("set", "add", "remove")):
            raise NotConvertible(f"it changes {name} twice")
        values = [] if operation.operation is Operation.REMOVE else [text_of(parse(each)) for each in operation.values]
        if len(values) > 1:
            raise NotConvertible(f"it sets several values of {name}")
        if operation.operation is Operation.APPEND:
            edits.setdefault("add", {})[name] = values[0] if values else ""
        elif not values or "%" in values[0].replace("%%", ""):
            # If the new value does not exist, the old one must not remain.
            edits.setdefault("remove", []).append(name)
            if values:
                edits.setdefault("add", {})[name] = values[0]
        else:
            edits.setdefault("set", {})[name] = values[0]
    return edits


def text_of(node: Node) -> str:
    """An expression as the value of a header, with Envoy's operators.

    Raises:
        NotConvertible: No operator has this value.
    """
    constant = constant_of(node)
    if constant is not None:
        return constant.replace("%", "%%")
    if isinstance(node, Call) and node.name == "+":
        return "".join(map(text_of, node.arguments))
    if isinstance(node, Call) and node.name == "|":
        headers = [_HEADER.fullmatch(attribute_of(each)) for each in node.arguments]
        if headers[0] is not None and headers[1] is not None:
            return f"%REQ({headers[0][1]}?{headers[1][1]})%"
        if constant_of(node.arguments[1]) == "":
            return text_of(node.arguments[0])
        raise NotConvertible("the value of a header cannot have a default")
    name = attribute_of(node)
    header = _HEADER.fullmatch(name)
    if header is not None:
        return f"%REQ({header[1]})%"
    if name not in OPERATORS:
        raise NotConvertible(f"the value of a header cannot be {name or 'the result of a function'}")
    return OPERATORS[name]
