"""Validates the match conditions of HTTP routes, and header operations. Pure.

There are two checks. The grammar of Envoy decides whether a value is valid; if not, the finding is an error. The code
of the proxies decides whether they support the value; if not, the finding is a warning.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence

from meshd.config.kinds.networking.virtual_service import Headers, HTTPMatchRequest
from meshd.config.kinds.problems import Level, Problem, error, no_effect, not_supported, warning, with_paths
from meshd.config.validation import fields
from meshd.config.yaml.document import Path
from meshd.errors import ConfigError
from meshd.protocol.snapshot.matches import HeaderOperations

CLAIM_PREFIX = "@request.auth.claims"
_CLAIM = re.compile(re.escape(CLAIM_PREFIX) + r"(?:\..+|(?:\[[^\[\]]+\])+)")

_PSEUDO_HEADER_FIELDS = {
    ":method": "method",
    ":scheme": "scheme",
    ":authority": "authority",
    ":path": "uri",
    ":status": "another condition, because requests do not have it",
}
"""HTTP/2's names for parts of the request that are not headers, and the field that matches each."""


def is_claim(name: str) -> bool:
    """Whether the name of a header means a claim of a token: ``@request.auth.claims.group``."""
    return _CLAIM.fullmatch(name) is not None


def check_http_match(match: HTTPMatchRequest, path: Path) -> Iterator[Problem]:
    """Istio's rules for one entry of ``match``."""
    yield from fields.check_string_match(match.uri, (*path, "uri"), empty_prefix=True)
    for name in ("scheme", "method", "authority"):
        yield from fields.check_string_match(getattr(match, name), (*path, name))
    for name, value in match.headers.items():
        yield from _check_match_header_name(name, (*path, "headers", name))
        yield from fields.check_string_match(value, (*path, "headers", name))
    for name, value in match.withoutHeaders.items():
        yield from _check_match_header_name(name, (*path, "withoutHeaders", name))
        if value.regex != "*":  # Only here, Istio accepts this form for "is present".
            yield from fields.check_string_match(value, (*path, "withoutHeaders", name))
    for name, value in match.queryParams.items():
        value_path = (*path, "queryParams", name)
        if not name:
            yield no_effect(value_path, "the name of the parameter is empty: it never matches")
        yield from fields.check_string_match(value, value_path)
    if match.port:
        yield from fields.check_port(match.port, (*path, "port"))
    yield from fields.check_labels(match.sourceLabels, (*path, "sourceLabels"))
    if match.sourceNamespace:
        yield from fields.check_foreign_namespace(match.sourceNamespace, (*path, "sourceNamespace"))
    yield from only_errors(check_gateway_names(match.gateways, (*path, "gateways")))


def only_errors(problems: Iterable[Problem]) -> Iterator[Problem]:
    """Istio reports the old form of gateway names in matches only for TLS routes."""
    return (problem for problem in problems if problem.level is Level.ERROR)


def _check_match_header_name(name: str, path: Path) -> Iterator[Problem]:
    if is_claim(name):
        return  # IST0149 checks whether another document verifies tokens.
    if name in _PSEUDO_HEADER_FIELDS:
        hint = _PSEUDO_HEADER_FIELDS[name]
        yield not_supported(path, f"meshd does not match {name} as a header: write {hint}")
    else:
        yield from fields.check_header_name(name, path)


def check_gateway_names(names: Sequence[str], path: Path) -> Iterator[Problem]:
    """``name``, ``namespace/name`` or ``mesh``. The old form ``name.namespace.svc.cluster.local`` causes a warning."""
    for name_path, name in with_paths(names, *path):
        namespace, slash, short_name = name.partition("/")
        if not slash:
            yield from fields.check_fqdn(name, name_path)
            parts = name.split(".")
            if len(parts) > 1 and all(parts[:2]):
                yield warning(
                    name_path, f'"{name}" is the old form of a gateway name: write {parts[1]}/{parts[0]}', at_value=True
                )
        elif not namespace or not short_name:
            yield error(name_path, f'"{name}" is not a gateway: write namespace/name')
        else:
            yield from fields.check_foreign_namespace(namespace, name_path)
            if not fields.LABEL.fullmatch(short_name):
                yield error(name_path, f'"{short_name}" is not a valid gateway name')


_HOST_NAMES = (":authority", "host")


def check_headers(block: Headers | None, path: Path) -> Iterator[Problem]:
    """A ``headers`` block: request and response, each ``set``, ``add`` and ``remove``."""
    if block is None:
        return
    for side in ("request", "response"):
        operations = getattr(block, side)
        if operations is None:
            continue
        for verb in ("set", "add"):
            for name, value in getattr(operations, verb).items():
                yield from _check_header_edit(side, verb, name, value, (*path, side, verb, name))
        for index, name in enumerate(operations.remove):
            yield from _check_operation_header_name(name, (*path, side, "remove", index), host=False)


def host_header_changes(block: Headers | None) -> tuple[str, ...]:
    """Names that set the host of the request if they are changed in the request."""
    if block is None or block.request is None:
        return ()
    names = (*block.request.set, *block.request.add)
    return tuple(name for name in names if name.lower() in _HOST_NAMES)


def _check_operation_header_name(name: str, path: Path, *, host: bool) -> Iterator[Problem]:
    if not name:
        yield error(path, "a header name is empty", at_value=False)
    elif name.lower() in _HOST_NAMES:
        if not host:
            yield error(path, f'"{name}" cannot be changed here; in a request it sets the host', at_value=False)
    elif name.startswith(":"):
        yield error(path, f'"{name}" belongs to the request line: it cannot be changed', at_value=False)


def _check_header_edit(side: str, verb: str, name: str, value: str, path: Path) -> Iterator[Problem]:
    problems = [
        *_check_operation_header_name(name, path, host=side == "request"),
        *fields.check_header_value(value, path),
    ]
    yield from problems
    if problems:
        return
    if name.lower() in _HOST_NAMES:
        # In a route, "add" also replaces the host.
        verb = "set"
        if "%" not in value and (problems := list(fields.check_host_header(value, path))):
            yield from problems
            return
    # The YAML loader imports this module, and does not need the filters.
    from meshd.policy.headers.edits import check_operations

    edit = ((name, value),)
    try:
        check_operations(
            HeaderOperations(set=edit) if verb == "set" else HeaderOperations(add=edit), request=side == "request"
        )
    except ConfigError as caught:
        if reason := format_problem(value):
            yield error(path, f'the header value configuration "{value}" is invalid: {reason}')
        elif "%" in value:
            yield not_supported(path, f"{caught.message}; proxies ignore this change")
        else:
            yield error(path, caught.message)


_OUTSIDE, _NAME, _ARGUMENT, _QUOTE, _TEXT, _COMMA, _CLOSE, _END = range(8)
"""The states of Envoy's parser for header values: between operators; in the name of an operator; after ``(``; before the
quote of a list; in an argument; after a quoted argument; before ``)``; before the closing ``%``."""
_TRANSITIONS = {
    (_NAME, "%"): _OUTSIDE,
    (_NAME, "("): _ARGUMENT,
    (_ARGUMENT, "["): _QUOTE,
    (_QUOTE, '"'): _TEXT,
    (_TEXT, '"'): _COMMA,
    (_TEXT, ")"): _END,
    (_COMMA, ","): _QUOTE,
    (_COMMA, "]"): _CLOSE,
    (_CLOSE, ")"): _END,
    (_END, "%"): _OUTSIDE,
}


def format_problem(value: str) -> str:
    """The error in a header value according to Envoy's format, or "".

    Source: Envoy's ``source/common/router/header_parser.cc``, with the rules that Istio checks.
    """
    state = _OUTSIDE
    position = 0
    while position < len(value):
        character = value[position]
        following = value[position + 1 : position + 2]
        if state in (_OUTSIDE, _TEXT) and character == ("%" if state == _OUTSIDE else "\\"):
            if not following:
                return (
                    "it ends with a %: write %% for a percent sign" if state == _OUTSIDE else "it ends with a backslash"
                )
            if state == _OUTSIDE and following != "%":
                state = _NAME
            else:
                position += 1
        else:
            step = _next_state(state, character)
            if step is None:
                return f"{character!r} is not allowed at character {position + 1}"
            state = step
        position += 1
    return "" if state == _OUTSIDE else "it has a % without a complete operator: write %% for a percent sign"


def _next_state(state: int, character: str) -> int | None:
    """The state after a character; None if the character is not allowed."""
    if (state, character) in _TRANSITIONS:
        return _TRANSITIONS[state, character]
    if state in (_OUTSIDE, _NAME, _TEXT) or character == " ":
        return state
    return _TEXT if state == _ARGUMENT else None
