"""Corrects the ``upgrade_configs`` that patches have changed, so that no upgrade bypasses a policy. Pure."""

from __future__ import annotations

from meshd.envoy.patches.merge import messages
from meshd.envoy.values import Json, get, key_of
from meshd.net.http.validation import may_upgrade
from meshd.protocol.snapshot.differences import Difference, ReportDifference


def restrict_chain_upgrades(chain: Json, report: ReportDifference) -> None:
    """Change the connection manager of a filter chain."""
    for manager in (get(each, "typed_config") for each in messages(chain, "filters")):
        for upgrade in _restrict(manager, report):
            if filters := get(upgrade, "filters"):
                # In Envoy, they replace the filters of the chain, which include the policies. Both end with the router.
                upgrade["filters"] = [*messages(manager, "http_filters")[:-1], *filters]


def restrict_route_upgrades(table: Json, report: ReportDifference) -> None:
    """Change the routes of a route configuration."""
    for host in messages(table, "virtual_hosts"):
        for route in messages(host, "routes"):
            _restrict(get(route, "route"), report)


def _restrict(settings: Json | None, report: ReportDifference) -> list[Json]:
    """Keep the last entry of each protocol, because Envoy rejects a second one, and remove those for HTTP and TLS."""
    if (
        settings is None
        or not get(settings, "upgrade_configs")
        or not (entries := messages(settings, "upgrade_configs"))
    ):
        return []
    kept: dict[str, Json] = {}
    for each in entries:
        protocol = str(get(each, "upgrade_type") or "").lower()
        if may_upgrade(protocol.encode()):
            kept[protocol] = each
        elif get(each, "enabled") is not False:
            problem = f"Envoy does not get the upgrade to {protocol!r}, because its tunnel would bypass the policies"
            report(Difference(problem, "remove it from the upgrade_configs of the EnvoyFilter"))
    settings[key_of(settings, "upgrade_configs")] = upgrades = list(kept.values())
    return upgrades
