"""The route tables between two configurations that also differ in their policies. Pure.

Envoy gets routes and filters separately. A new host needs its policy first, but a removed host must be gone before its
policy. So a change with both has three steps: these tables, then the new filters, and then the new tables.
"""

from __future__ import annotations

import json

from meshd.envoy.resources import Resource, discovery_response, encode_resource
from meshd.envoy.values import Json


def without_withdrawn_routes(old: Resource, new: Resource) -> Resource:
    """The old table without the hosts that the new one lacks. A host that forwards nothing new has its new routes."""
    (old_table,), (new_table,) = (json.loads(each.body)["resources"] for each in (old, new))
    new_hosts = {domain: host for host in new_table.get("virtual_hosts", ()) for domain in host["domains"]}
    hosts: dict[int, Json] = {}
    for old_host in old_table.get("virtual_hosts", ()):
        forwarded = _forwarded(old_host)
        successors = {id(new_hosts[each]): new_hosts[each] for each in old_host["domains"] if each in new_hosts}
        chosen = {key: host if _forwarded(host) <= forwarded else old_host for key, host in successors.items()}
        for domain in filter(new_hosts.__contains__, old_host["domains"]):
            host = chosen[id(new_hosts[domain])]
            hosts.setdefault(id(host), host | {"domains": []})["domains"].append(domain)
    return discovery_response("routes", [encode_resource("routes", old_table | {"virtual_hosts": [*hosts.values()]})])


def _forwarded(host: Json) -> set[str]:
    """The matches of the routes that lead to a server, each with its action."""
    routes = (each for each in host.get("routes", ()) if "route" in each)
    return {json.dumps([each.get("match"), each["route"]], sort_keys=True) for each in routes}
