"""AccessLists with entries in their resources, with or without a scope, as RBAC filters. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from meshd.envoy.filters.attributes import attribute_filters, state_key
from meshd.envoy.filters.rbac import ConnectionOrigin, RuleWriter, denied_by, rbac_filter
from meshd.envoy.filters.rbac_matchers import ANY, PERMISSIONS, PRINCIPALS
from meshd.envoy.values import Json, string_matcher
from meshd.errors import ConfigError
from meshd.policy.lists.filter import DENIED_BODY, kind_of
from meshd.policy.lists.parser import EntryType, read_entries, read_principal
from meshd.protocol.snapshot.differences import WITHOUT_ENVOY
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    AuthorizationRule,
    Condition,
    Scoped,
    Source,
)
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.spellings import with_all_spellings

_POLICY_PREFIX: Final = "AccessList"


def access_list_filters(
    spec: AccessLists, origin: ConnectionOrigin, scope: AuthorizationRule | None = None
) -> list[Json]:
    """Every DENY list with the caller denies it. If there are ALLOW lists, one of them must contain the caller."""
    denials: Json = {}
    allowed: list[Json] = []
    headers: list[str] = []
    for access_list in spec.lists:
        kind = kind_of(access_list.by)
        read_entries(access_list.entries, kind)
        entries = tuple(filter(None, map(str.strip, access_list.entries)))
        # Connections have no headers, so no list of header values contains them.
        if not entries or (kind is EntryType.VALUES and not origin.http):
            continue
        if not access_list.allows:
            denials[access_list.resource] = RuleWriter(origin, denies=True).policy(_rule(access_list, entries))
        elif kind is EntryType.VALUES:
            headers.append(access_list.by)
            allowed += _allowed_values(access_list.by, entries)
        else:
            allowed += RuleWriter(origin, denies=False).policy(_rule(access_list, entries))["principals"]
    if allow_lists := [access_list.resource for access_list in spec.lists if access_list.allows]:
        denials[allow_lists[0]] = {"permissions": [ANY], "principals": [PRINCIPALS.negate(PRINCIPALS.any_of(allowed))]}
    if not denials:
        return []
    if scope is not None:
        in_scope = RuleWriter(origin, denies=True).policy(with_all_spellings(scope))
        denials = {name: _both(in_scope, policy) for name, policy in denials.items()}
    denial = rbac_filter(origin, rules={"action": "DENY", "policies": denials})
    return [*attribute_filters(headers, verified=origin.verified), denial]


def scoped_filters(spec: Scoped, origin: ConnectionOrigin) -> list[Json]:
    """The same for lists with a scope. The supervisor enforces the other protections with one.

    Raises:
        ConfigError: It does not know this one either.
    """
    if not isinstance(spec.filter, AccessLists):
        message = f"Envoy does not support a scope for {type(spec.filter).__name__}: {WITHOUT_ENVOY}"
        raise ConfigError(message, origin=spec.resources[0])
    return access_list_filters(spec.filter, origin, spec.rule)


def denial_mapper() -> Json:
    """The entry of a ``local_reply_config`` that gives the denials of lists their own body."""
    return {"filter": denied_by(_POLICY_PREFIX), "body": {"inline_string": DENIED_BODY.decode()}}


def _allowed_values(attribute: str, entries: Sequence[str]) -> list[Json]:
    """Principals for the joined values of a header. A header matcher would be content with one of several values."""

    def has_value(matcher: Json) -> Json:
        return {"filter_state": {"key": state_key(attribute), "string_match": matcher}}

    principals = []
    for pattern in map(_parse_pattern, entries):
        principal = has_value(string_matcher(pattern))
        if pattern.kind in {MatchKind.PREFIX, MatchKind.SUFFIX}:
            principal = PRINCIPALS.all_of([principal, PRINCIPALS.negate(has_value({"contains": ","}))])
        principals.append(principal)
    return principals


def _rule(access_list: AccessList, entries: tuple[str, ...]) -> AuthorizationRule:
    match access_list.by:
        case "source.principal":
            source = Source(principals=tuple(_parse_pattern(read_principal(entry)) for entry in entries))
        case "remote.ip":
            source = Source(remote_ip_blocks=entries)
        case "source.ip":
            source = Source(ip_blocks=entries)
        case header:
            return AuthorizationRule(conditions=(Condition(header, tuple(map(_parse_pattern, entries))),))
    return AuthorizationRule((source,))


def _parse_pattern(entry: str) -> StringMatch:
    """``value``, ``begin*``, ``*end``, and ``*`` for any (``policy/lists/parser.py``)."""
    if entry == "*":
        return StringMatch(MatchKind.PRESENT)
    if entry.endswith("*"):
        return StringMatch(MatchKind.PREFIX, entry[:-1])
    return StringMatch(MatchKind.SUFFIX, entry[1:]) if entry.startswith("*") else StringMatch(MatchKind.EXACT, entry)


def _both(first: Json, second: Json) -> Json:
    return {
        key: [matchers.all_of([matchers.any_of(first[key]), matchers.any_of(second[key])])]
        for key, matchers in (("permissions", PERMISSIONS), ("principals", PRINCIPALS))
    }
