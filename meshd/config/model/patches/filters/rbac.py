"""Translates Envoy's ``rbac`` into rules that allow or deny requests. Pure.

Conditions for the destination are not supported, because meshd's listeners have other addresses and ports than Istio's.
Source: ``envoy/config/rbac/v3/rbac.proto``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.model.patches.effects import DISABLED, HttpTranslator, Site
from meshd.config.model.patches.filters.fields import FILTERS, header_matches, metadata_match, string_match
from meshd.config.model.patches.values import Message
from meshd.errors import ConfigError
from meshd.policy.cidr import read_block
from meshd.protocol.snapshot.rbac import RBAC_NAME, RbacAttribute, RbacCondition, RbacRules

_PERMISSION: Final = ("and_rules", "or_rules", "rules", "not_rule")
_PRINCIPAL: Final = ("and_ids", "or_ids", "ids", "not_id")
"""The fields that combine conditions: all of a list, one of a list, the list in them, and the opposite."""
_CombiningFields = tuple[str, str, str, str]
_ADDRESSES: Final = (RbacAttribute.SOURCE_IP, RbacAttribute.DIRECT_REMOTE_IP, RbacAttribute.REMOTE_IP)


@attrs.frozen
class _Settings:
    rules: tuple[RbacRules, ...]
    """The shadow rules come first, as in Envoy."""
    prefix: str
    shadow_prefix: str


class _Conditions:
    """Collects the conditions of some policies. Each method returns the index of its condition."""

    def __init__(self) -> None:
        self.found: list[RbacCondition] = []

    def _add(self, condition: RbacCondition) -> int:
        self.found.append(condition)
        return len(self.found) - 1

    def policy(self, policy: Message) -> int:
        permissions = self._list(policy, "permissions", _PERMISSION, one_of=True)
        return self._add(RbacCondition(parts=(permissions, self._list(policy, "principals", _PRINCIPAL, one_of=True))))

    def _list(self, message: Message, name: str, names: _CombiningFields, *, one_of: bool) -> int:
        parts = tuple(self._condition(each, names) for each in message.messages(name))
        if not parts:
            message.refuse(name, ", which must not be empty")
        return self._add(RbacCondition(parts=parts, one_of=one_of))

    def _condition(self, message: Message, names: _CombiningFields) -> int:
        all_of, one_of, items, opposite = names
        for name in (all_of, one_of):
            if message.has(name):
                return self._list(message.message(name), items, names, one_of=name == one_of)
        if message.has(opposite):
            return self._add(RbacCondition(parts=(self._condition(message.message(opposite), names),), invert=True))
        return self._add(_comparison(message, of_client=names is _PRINCIPAL))


def _comparison(message: Message, *, of_client: bool) -> RbacCondition:
    if message.has("header"):
        return RbacCondition(headers=tuple(header_matches((message.message("header"),))))
    if message.has("metadata"):
        return RbacCondition(metadata=metadata_match(message.message("metadata")))
    if message.has("url_path"):
        path = string_match(message.message("url_path").message("path"))
        return RbacCondition(attribute=RbacAttribute.PATH, text=path)
    if of_client and (condition := _principal_condition(message)) is not None:
        return condition
    if not of_client and message.has("requested_server_name"):
        name = string_match(message.message("requested_server_name"))
        return RbacCondition(attribute=RbacAttribute.SERVER_NAME, text=name)
    if not message.flag("any"):
        message.refuse_unread("any", "in a rule of rbac")
    return RbacCondition()


def _principal_condition(principal: Message) -> RbacCondition | None:
    if principal.has("authenticated"):
        peer = principal.message("authenticated")
        name = string_match(peer.message("principal_name")) if peer.has("principal_name") else None
        return RbacCondition(attribute=RbacAttribute.PRINCIPAL, text=name)
    for attribute in _ADDRESSES:
        if principal.has(attribute.value):
            cidr = principal.message(attribute.value)
            block = read_block(f"{cidr.text('address_prefix')}/{cidr.integer('prefix_len')}")
            return RbacCondition(attribute=attribute, block=str(block))
    return None


def _rules(message: Message, *, shadow: bool) -> RbacRules:
    conditions = _Conditions()
    policies = tuple((name, conditions.policy(each)) for name, each in sorted(message.mapping("policies").items()))
    denies = message.choice("action", ("DENY",), "ALLOW") == "DENY"
    return RbacRules("", tuple(conditions.found), policies, denies=denies, shadow=shadow)


def _read(config: Message) -> _Settings:
    config.ignore("track_per_rule_stats")
    names = (each for each in ("shadow_rules", "rules") if config.has(each))
    rules = tuple(_rules(config.message(each), shadow=each != "rules") for each in names)
    return _Settings(rules, config.text("rules_stat_prefix"), config.text("shadow_rules_stat_prefix"))


def read_connection_rules(config: Message) -> Iterator[RbacRules]:
    """The rules of the network filter, which has only the attributes of a connection."""
    config.ignore("stat_prefix")
    if config.has("rules"):
        rules = _rules(config.message("rules"), shadow=False)
        if any(each.headers or each.metadata or each.attribute is RbacAttribute.PATH for each in rules.conditions):
            config.refuse("rules", "with headers, paths or metadata in a network filter")
        yield rules


def _read_route(config: Message) -> _Settings | str:
    return _read(config.message("rbac")) if config.has("rbac") else DISABLED


def _with_prefixes(settings: _Settings, route: _Settings | None = None) -> Iterator[RbacRules]:
    source = route or settings
    for each in source.rules:
        prefix = (source.shadow_prefix or settings.shadow_prefix) if each.shadow else (source.prefix or settings.prefix)
        yield attrs.evolve(each, prefix=prefix)


def _build(settings: _Settings, site: Site) -> Iterator[RbacRules]:
    for rules in _with_prefixes(settings, site.route):
        if site.unsupported_filters and any(each.metadata is not None for each in rules.conditions):
            raise ConfigError(
                f"its rules may depend on the filter {site.unsupported_filters[0]}, which meshd does not support"
            )
        yield attrs.evolve(rules, resource=site.resource)


def _metadata(settings: _Settings) -> Iterator[tuple[str, ...]]:
    return ((RBAC_NAME, key) for each in _with_prefixes(settings) for key in each.metadata_keys)


RBAC: Final = HttpTranslator(
    RBAC_NAME,
    (f"{FILTERS}.rbac.v3.RBAC",),
    _read,
    _build,
    "`rules` and `shadow_rules` for headers, paths, server names, metadata, and the address and certificate of the client",
    (f"{FILTERS}.rbac.v3.RBACPerRoute",),
    _read_route,
    stores=_metadata,
)
