r"""The spellings of a host or path that a policy or the scope of a protection covers. Pure.

A proxy forwards ``//a``, ``/%2Fa``, ``/a;x``, ``/A`` and ``/a/`` unchanged, and some server reads each as ``/a``. So a
path is in ``paths`` if any reading matches, and in ``notPaths`` only if all do. Servers resolve ``..`` in too many ways,
so a path that still has such a segment after normalization is in all ``paths``, and in no ``notPaths``.

Envoy gets regular expressions that select at least the same requests.
"""

from __future__ import annotations

import re
from binascii import a2b_qp
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final

import attrs

from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.rules import AuthorizationRule, Condition, Operation

MAX_DECODED_PATH_SIZE: Final = 4096
"""The readings of an ambiguous path of this size can take 5 ms. gunicorn accepts no longer request line."""

_UNUSUAL: Final = re.compile(rb"[%;\\]|/[/.]")
_AMBIGUOUS: Final = re.compile(rb"(?i)[;\\]|%(?:2e|2f|3b|5c|(?![0-9a-f]{2}))|//|/\.\.?(?:/|\Z)")
_ESCAPES: Final = re.compile(rb"(?:%[0-9a-fA-F]{2})+")
_ENCODED_SLASH: Final = re.compile(rb"(?i)%2f|%5c")
_PARAMETERS: Final = re.compile(rb";[^/]*")
_EMPTY_SEGMENTS: Final = re.compile(rb"/(?:\.?/|\.\Z)+")
_AUTHORITY: Final = re.compile(rb"\A[/\\]{2,}[^/\\]*")
_OPERATOR: Final = re.compile(r"\\(.)|(\.\*|\[[^\]]*\][+*])|(.)", re.DOTALL)
"""The parts of the expression for a path template: an escaped character, an operator, or a plain character."""


def canonical_host(authority: bytes) -> bytes:
    """The host in lower case, without its port and final dots."""
    host = authority[: authority.find(b"]") + 1] if authority[:1] == b"[" else authority.partition(b":")[0]
    return host.rstrip(b".").lower()


def canonical_path(path: bytes) -> bytes:
    """The path decoded and in lower case, without parameters, dot segments, and repeated or final slashes."""
    segments: list[bytes] = []
    for segment in _PARAMETERS.sub(b"", _decode(path)).lower().split(b"/"):
        if segment == b"..":
            del segments[-1:]
        elif segment not in (b"", b"."):
            segments.append(segment)
    return b"/" + b"/".join(segments)


@lru_cache(maxsize=1)
def path_readings(path: bytes) -> tuple[bytes, ...] | None:
    """The decoded paths that common servers make of this one. None if it can be any path."""
    if _UNUSUAL.search(path) is None:
        return (path,)
    if _AMBIGUOUS.search(path) is None:
        # Quoted-printable has the same escapes with "=", and its decoder is fast enough for any size.
        return (a2b_qp(path.replace(b"=", b"=3D").replace(b"%", b"=")),)
    if len(path) > MAX_DECODED_PATH_SIZE:
        return None
    readings: set[bytes] = set()
    # A server that parses the path as a URL takes the beginning of //x/a for a host.
    for each in {path, _AUTHORITY.sub(b"/", path)}:
        decoded = _decode(each)
        # Other servers split the path first, so that an encoded slash stays in its segment.
        readings.update((decoded, _decode(_ENCODED_SLASH.sub(b"%252f", each))))
        if b";" in decoded:
            readings.update((_PARAMETERS.sub(b"", decoded), _decode(_PARAMETERS.sub(b"", each))))
    if any(b"/../" in each + b"/" for each in readings):
        return None
    return tuple({_EMPTY_SEGMENTS.sub(b"/", each) for each in readings})


@lru_cache(maxsize=1)
def page_names(target: bytes) -> tuple[bytes, ...] | None:
    """The ``path_readings`` of a request target in lower case, each with one final slash."""
    path = target.partition(b"?")[0]
    if _UNUSUAL.search(path) is None:
        return (path.lower().removesuffix(b"/") + b"/",)
    readings = path_readings(path)
    return readings and tuple([reading.lower().removesuffix(b"/") + b"/" for reading in readings])


def names_spelling(match: StringMatch) -> bool:
    """Whether a value of a policy is about slashes, as ``//*`` and ``*/`` are. Its other spellings would be any page."""
    value = _decode(match.value.encode())
    if match.kind is MatchKind.PREFIX:
        return value.endswith((b"//", b"/./"))
    if match.kind is MatchKind.SUFFIX:
        return not value.strip(b"/")
    return len(value) > 1 and not value.strip(b"/")


def _decode(path: bytes) -> bytes:
    return _ESCAPES.sub(lambda match: bytes.fromhex(match[0].replace(b"%", b"").decode()), path).replace(b"\\", b"/")


def host_pattern(match: StringMatch) -> StringMatch:
    """A value of ``hosts`` for comparisons with ``canonical_host``. Routing ignores the port that a client writes."""
    if match.kind is MatchKind.PREFIX and ":" not in match.value:
        return StringMatch(match.kind, match.value.lower())
    kind = MatchKind.EXACT if match.kind is MatchKind.PREFIX else match.kind
    return StringMatch(kind, canonical_host(match.value.encode()).decode())


def names_port(match: StringMatch) -> bool:
    """Whether a value of ``notHosts`` has a port. It then excludes only that spelling."""
    return ":" in match.value.rpartition("]")[2]


def path_pattern(match: StringMatch, *, lower: bool) -> StringMatch:
    """A value of ``paths`` for comparisons with ``path_readings``."""
    parts = [each.lower() if lower else each for each in _path_parts(match)]
    literal = b"".join(each for each in parts if isinstance(each, bytes))
    if match.kind is not MatchKind.REGEX and literal.isascii():
        return StringMatch(match.kind, literal.decode())
    texts = (each if isinstance(each, str) else "".join(f"\\x{byte:02x}" for byte in each) for each in parts)
    return StringMatch(MatchKind.REGEX, "(?s)" + "".join(texts))


def _path_parts(match: StringMatch) -> list[bytes | str]:
    """Decoded text as bytes, and wildcards as expressions."""
    parts: list[bytes | str] = [".*"] if match.kind in (MatchKind.SUFFIX, MatchKind.NON_EMPTY) else []
    text = match.value
    if match.kind is MatchKind.REGEX:
        text = ""
        for escaped, operator, plain in _OPERATOR.findall(match.value):
            text += escaped + plain
            if operator:
                parts += [_decode(text.encode()), ".*" if operator.endswith("*") else "[^/]+"]
                text = ""
    parts += [_decode(text.encode()), ".*" if match.kind is MatchKind.PREFIX else ""]
    return [re.sub(rb"//+", b"/", each) if isinstance(each, bytes) else each for each in parts if each]


# The same as RE2 expressions, which ignore case.

_SLASH: Final = r"(?:[/\\]|%2f|%5c)"
_DOT: Final = r"(?:\.|%2e)"
_PARAMETER: Final = "(?:(?:;|%3b)[^/]*)?"
_SEPARATOR: Final = f"{_PARAMETER}{_SLASH}(?:{_DOT}?{_PARAMETER}{_SLASH})*"
_CHARACTER: Final = r"(?:[^/\\;%.]|%(?:[0146-9a-f][0-9a-f]|2[0-9a-d]|3[0-9ac-f]|5[0-9abd-f]))"
_SPACES: Final = r"[\x85\xa0]*"
"""Without normalization, Envoy forwards these bytes from HTTP/2, and Python's ``http.server`` drops them."""
_ANY_PATH: Final = StringMatch(MatchKind.REGEX, f"(?i).*{_SLASH}{_DOT}{_DOT}(?:(?:{_SLASH}|;|%3b).*)?{_SPACES}")
_SEVERAL_READINGS: Final = StringMatch(MatchKind.REGEX, r"(?i).*(?:[;\\]|%(?:2e|2f|3b|5c)|//|/\.\.?(?:/|$)).*")
_ONE_READING: Final = StringMatch(MatchKind.REGEX, rf"(?i)(?:/\.*{_CHARACTER}(?:{_CHARACTER}|\.)*)*/?")
_BEGINNING: Final = r"(?i)(?:[/\\]{2,}[^/\\]*)?"
_ENDING: Final = f"(?:{_SEPARATOR}{_DOT}?)?{_PARAMETER}{_SPACES}"
_QUERY: Final = r"(?:\?.*)?"
_SINGLE_DOTS: Final = f"(?i:(?:{_DOT}?(?:[^.%?]|%(?:[013-9a-f][0-9a-f]|2[0-9a-df])))*{_DOT}?)"
_DESCRIPTIONS: Final = {_ANY_PATH: "with '..'", _SEVERAL_READINGS: "ambiguous", _ONE_READING: "unambiguous"}


def with_all_spellings(rule: AuthorizationRule) -> AuthorizationRule:
    """A scope as the rule of a DENY policy."""
    return attrs.evolve(rule, operations=tuple(_operations(rule.operations)))


def without_other_spellings(rule: AuthorizationRule) -> AuthorizationRule:
    """The rule of an ALLOW policy, without the requests that a server can read as a path outside of it."""
    return attrs.evolve(rule, operations=tuple(map(_allowed_operation, rule.operations)))


def has_all_spellings(rule: AuthorizationRule) -> bool:
    """Whether one of these two functions has written hosts or paths of a rule, which then also covers rewrites."""
    for operation in rule.operations:
        if any(each in _DESCRIPTIONS for each in (*operation.paths, *operation.not_paths)):
            return True
        # Users cannot write expressions for hosts.
        if any(each.kind is MatchKind.REGEX for each in (*operation.hosts, *operation.not_hosts)):
            return True
    return False


def with_path_expressions(operation: Operation, *, denies: bool) -> list[Operation]:
    """The alternatives that replace the flags of an operation for a proxy that compares paths literally."""
    if not operation.all_spellings:
        return [attrs.evolve(operation, not_paths=(_ANY_PATH,)) if operation.confines_paths else operation]
    denied = operation.paths if denies else operation.not_paths
    expressions = tuple(match if names_spelling(match) else _path_expression(match) for match in denied)
    if operation.confines_paths or not all(map(names_spelling, denied)):
        expressions += (_ANY_PATH,)
    if denies:
        return [*_with_ambiguous_paths(attrs.evolve(operation, paths=expressions))]
    return [attrs.evolve(operation, not_paths=expressions)]


def with_target_expressions(condition: Condition, *, denies: bool) -> Condition:
    """A condition on ``:path`` in which the values without a query are compared as ``paths`` and ``notPaths`` are."""
    denied = condition.values if denies else condition.not_values
    if pages := [match for match in denied if _is_page(match)]:
        for expression in (*map(_path_expression, pages), _ANY_PATH):
            before_query = expression.value.replace(".*", "[^?]*").replace("[^/", "[^?/")
            denied += (StringMatch(MatchKind.REGEX, f"{before_query}{_QUERY}"),)
    if not denies:
        return attrs.evolve(condition, not_values=denied)
    exempt = [
        StringMatch(MatchKind.REGEX, f"{re.escape(match.value)}{_SINGLE_DOTS}{_QUERY}")
        if match.kind is MatchKind.PREFIX and _is_page(match)
        else match
        for match in condition.not_values
    ]
    return Condition(condition.key, denied, tuple(exempt))


def _is_page(match: StringMatch) -> bool:
    return (
        match.kind is not MatchKind.SUFFIX
        and match.value.startswith("/")
        and "?" not in match.value
        and not names_spelling(match)
    )


def _allowed_operation(operation: Operation) -> Operation:
    (denied,) = _operations(
        [attrs.evolve(operation, hosts=operation.not_hosts, paths=operation.not_paths, not_paths=())]
    )
    not_paths = (_SEVERAL_READINGS, *denied.paths) if operation.paths else denied.paths
    return attrs.evolve(operation, not_hosts=denied.hosts, not_paths=not_paths)


def _operations(operations: Iterable[Operation]) -> Iterator[Operation]:
    for each in operations:
        operation = attrs.evolve(
            each,
            hosts=tuple(_host_expression(host, r"\.*(?::.*)?") for host in each.hosts),
            not_hosts=tuple(
                host if names_port(host) else _host_expression(host, "(?::[0-9]*)?") for host in each.not_hosts
            ),
            paths=(*map(_path_expression, each.paths), _ANY_PATH) if each.paths else (),
        )
        yield from _with_ambiguous_paths(operation)


def _with_ambiguous_paths(operation: Operation) -> Iterator[Operation]:
    """An operation, and others for the paths that a server can read as one outside of its ``not_paths``."""
    yield operation
    if not operation.not_paths:
        return
    # Only ".." leads out of an unambiguous prefix.
    prefixes = [
        match
        for match in operation.not_paths
        if match.kind is MatchKind.PREFIX and _AMBIGUOUS.search(match.value.encode()) is None
    ]
    yield attrs.evolve(operation, not_paths=(_ONE_READING, *prefixes))
    if prefixes:
        yield attrs.evolve(operation, paths=(_ANY_PATH,), not_paths=())


def _host_expression(match: StringMatch, ending: str) -> StringMatch:
    pattern = host_pattern(match)
    if pattern.kind is MatchKind.PREFIX:
        return StringMatch(MatchKind.REGEX, f"(?i){re.escape(pattern.value)}.*")
    if pattern.kind not in (MatchKind.EXACT, MatchKind.SUFFIX):
        return match
    beginning = ".*" if pattern.kind is MatchKind.SUFFIX else ""
    return StringMatch(MatchKind.REGEX, f"(?i){beginning}{re.escape(pattern.value)}{ending}")


def _path_expression(match: StringMatch) -> StringMatch:
    parts = (each if isinstance(each, str) else "".join(map(_byte_expression, each)) for each in _path_parts(match))
    body = "".join(parts).removesuffix(_SEPARATOR)
    if body.endswith(below := f"{_SEPARATOR}.*"):
        body = f"{body.removesuffix(below)}(?:{below})?"
    return StringMatch(MatchKind.REGEX, f"{_BEGINNING}{body}{_ENDING}")


def describe_expression(match: StringMatch) -> str:
    """One of these expressions for a path in the words of an explanation; "" for any other value."""
    if not match.value.startswith(_BEGINNING):
        return _DESCRIPTIONS.get(match, "")
    body = match.value.removeprefix(_BEGINNING).removesuffix(_ENDING).replace(_SEPARATOR, "/")
    body = body.replace("(?:/.*)?", "/*").replace(".*", "*").replace("[^/]+", "{*}")
    path = re.sub(r"\(\?:[^)]*%(..)\)", lambda found: chr(int(found[1], 16)), body)
    return f"any URL equivalent to {path.encode('latin-1', 'replace').decode(errors='replace') or '/'!r}"


def _byte_expression(byte: int) -> str:
    character = bytes((byte,))
    if character == b"/":
        return _SEPARATOR
    codes = sorted({f"%{each.hex()}" for each in (character.lower(), character.upper())})
    plain = character.decode() if character.isalnum() else f"\\x{byte:02x}"
    return f"(?:{'|'.join((plain, *codes))})"
