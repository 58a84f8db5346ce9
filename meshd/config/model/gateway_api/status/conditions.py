"""The conditions that a controller writes into the `status` of Gateway API resources. Pure.

Source: ``GatewayStatus``, ``ListenerStatus`` and ``RouteStatus`` of the Gateway API's ``apis/v1``. A GatewayClass
names its controller, and only this controller writes the status of the objects of the class. A route has one entry
for each controller, and each controller changes only its own entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import Map, thaw
from meshd.config.kinds.gateway_api.references import GROUP, ParentReference
from meshd.config.model.gateway_api.annotations import OWN_PROXIES
from meshd.config.model.hosts import is_ip
from meshd.config.yaml.document import Document

OWN_CONTROLLER: Final = "meshd.dev/gateway-controller"
"""The ``controllerName`` of the GatewayClasses for which meshd writes the status."""
INSECURE_MODE: Final = "InsecureFrontendValidationMode"
"""The condition of a Gateway that accepts clients without a valid certificate. It is removed when it ends."""
MAX_ADDRESSES: Final = 16
"""The maximum number of addresses in a Gateway's status; the API rejects more."""
MAX_ANCESTORS: Final = 16
"""The maximum number of entries in the status of a policy."""
MAX_MESSAGE_LENGTH: Final = 1024


@attrs.frozen
class Condition:
    """One condition with its reason."""

    type: str
    reason: str
    message: str
    holds: bool = True


def condition_in_status(document: Document, name: str) -> Mapping[str, Any]:
    """A condition in the present status of an object; empty if there is none."""
    conditions = document.status.get("conditions") or ()
    return next((each for each in conditions if each.get("type") == name), Map())


def decided_own_proxies(gateway: Document) -> bool | None:
    """Whether a Gateway's status says that it has its own proxies (``own_proxies.py``); None without a decision."""
    condition = condition_in_status(gateway, OWN_PROXIES)
    if condition.get("status") == "True":
        return True
    return False if condition.get("reason") == "NotDeployed" else None


@attrs.frozen
class ListenerStatus:
    """The status of one listener."""

    name: str
    kinds: tuple[str, ...]
    routes: int
    conditions: tuple[Condition, ...]


@attrs.frozen
class ResourceStatus:
    """The status of one object. Routes use ``parents``, policies ``ancestors``, all other kinds the other fields."""

    document: Document
    conditions: tuple[Condition, ...] = ()
    addresses: tuple[str, ...] | None = None
    """None if the kind does not have this field."""
    listeners: tuple[ListenerStatus, ...] | None = None
    parents: tuple[tuple[ParentReference, tuple[Condition, ...]], ...] | None = None
    ancestors: tuple[tuple[ParentReference, tuple[Condition, ...]], ...] | None = None
    listener_sets: int = 0
    """The number of ListenerSets that are attached to a Gateway."""
    features: tuple[str, ...] = ()
    """The supported features of a GatewayClass."""

    @property
    def is_current(self) -> bool:
        """Whether the object already has this status."""
        before = thaw(self.document.status)
        return bool(self.written(before, "") == before)

    def written(self, before: Mapping[str, Any], now: str) -> dict[str, Any]:
        """The complete status, including the entries of other controllers in ``before``.

        Args:
            before: The current status on the server.
            now: RFC 3339; the transition time of conditions that changed.
        """
        status = dict(before)
        if self.parents is not None:
            return status | {"parents": self._entries(self.parents, "parentRef", before.get("parents") or (), now)}
        if self.ancestors is not None:
            present = before.get("ancestors") or ()
            return status | {"ancestors": self._entries(self.ancestors, "ancestorRef", present, now)[:MAX_ANCESTORS]}
        status["conditions"] = self._conditions(self.conditions, before.get("conditions") or (), now)
        if self.features:
            status["supportedFeatures"] = [{"name": each} for each in self.features]
        if self.addresses is not None:
            status["addresses"] = [_address(each) for each in self.addresses[:MAX_ADDRESSES]]
        # Versions of the API without ListenerSets do not have this field.
        if self.listener_sets or "attachedListenerSets" in before:
            status["attachedListenerSets"] = self.listener_sets
        if self.listeners is not None:
            previous = {each.get("name"): each.get("conditions") or () for each in before.get("listeners") or ()}
            status["listeners"] = [
                {
                    "name": each.name,
                    "supportedKinds": [{"group": GROUP, "kind": kind} for kind in each.kinds],
                    "attachedRoutes": each.routes,
                    "conditions": self._conditions(each.conditions, previous.get(each.name, ()), now),
                }
                for each in self.listeners
            ]
        return status

    def _entries(
        self,
        wanted: Iterable[tuple[ParentReference, tuple[Condition, ...]]],
        name: str,
        before: Iterable[Mapping[str, Any]],
        now: str,
    ) -> list[dict[str, Any]]:
        """The entries of all controllers. ``name``: the field with the reference."""
        others = [dict(each) for each in before if each.get("controllerName") != OWN_CONTROLLER]
        own_entries = [each for each in before if each.get("controllerName") == OWN_CONTROLLER]
        entries = []
        for parent, conditions in wanted:
            reference = _reference(parent)
            previous = next((each.get("conditions") or () for each in own_entries if each.get(name) == reference), ())
            entries.append(
                {
                    name: reference,
                    "controllerName": OWN_CONTROLLER,
                    "conditions": self._conditions(conditions, previous, now),
                }
            )
        return others + entries

    def _conditions(
        self, wanted: Iterable[Condition], before: Iterable[Mapping[str, Any]], now: str
    ) -> list[dict[str, Any]]:
        by_type = {each.get("type"): each for each in before}
        rows = []
        for condition in wanted:
            previous = by_type.pop(condition.type, {})
            value = "True" if condition.holds else "False"
            # The time changes only with the status of the condition, not with its reason.
            since = previous.get("lastTransitionTime", now) if previous.get("status") == value else now
            rows.append(
                {
                    "type": condition.type,
                    "status": value,
                    "reason": condition.reason,
                    "message": condition.message[:MAX_MESSAGE_LENGTH],
                    "observedGeneration": self.document.generation,
                    "lastTransitionTime": since,
                }
            )
        return [*rows, *(dict(each) for name, each in by_type.items() if name != INSECURE_MODE)]


def _reference(parent: ParentReference) -> dict[str, Any]:
    """A reference as the API server stores it: with its defaults, and without empty fields."""
    optional = {name: getattr(parent, name) for name in ("namespace", "sectionName", "port")}
    return {"group": parent.group, "kind": parent.kind, "name": parent.name} | {
        name: value for name, value in optional.items() if value is not None
    }


def _address(text: str) -> dict[str, str]:
    return {"type": "IPAddress" if is_ip(text) else "Hostname", "value": text}
