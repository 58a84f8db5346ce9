"""Translates ``upgrade_configs`` of Envoy's HTTP connection manager and of routes. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeVar

import attrs

from meshd.config.model.patches.effects import Change
from meshd.config.model.patches.values import Message
from meshd.net.http.validation import may_upgrade
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.route import Route

Part = TypeVar("Part", HttpManager, Route)


def read_upgrades(config: Message, part: type[Part]) -> Iterator[Change]:
    """One change for each protocol. Of two entries for a protocol, the later one counts."""
    for each in config.messages("upgrade_configs"):
        protocol, enabled = each.required("upgrade_type").lower(), each.flag("enabled", default=True)
        if protocol == "connect":
            # In Envoy, it needs a route with ``connect_matcher``.
            each.refuse("upgrade_type", "with this value")
        if enabled and not may_upgrade(protocol.encode()):
            each.refuse("upgrade_type", "with this value, because a tunnel for HTTP or TLS would bypass the policies")
        yield Change(part, _with_upgrade, (protocol, enabled))


def _with_upgrade(part: Part, protocol: str, enabled: bool) -> Part:  # noqa: FBT001 - a change passes no keywords
    """The settings with a protocol that is allowed or forbidden."""
    states = dict.fromkeys(part.upgrades, True) | dict.fromkeys(part.disabled_upgrades, False) | {protocol: enabled}
    upgrades = tuple(name for name, state in states.items() if state)
    return attrs.evolve(
        part, upgrades=upgrades, disabled_upgrades=tuple(each for each in states if each not in upgrades)
    )
