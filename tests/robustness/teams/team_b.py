"""The resources of team b, and what it sees of the mesh."""

from tests.support.builders.resources import http_gateway, ingress_policy, route_to

WEB = "web.default.svc.cluster.local"
TEAM_B = http_gateway("shared") + route_to("b", "b.test", WEB, gateway="shared", port=9080)
DENY = ingress_policy("AuthorizationPolicy", "b", "action: DENY, rules: [{to: [{operation: {paths: [/closed]}}]}]")


async def statuses(edge, *paths, port=80):
    return [(await edge.call(f"GET http://b.test:{port}{each}")).status for each in paths]


async def errors(control):
    found = await control.components.pipeline.current_findings()
    return "\n".join(f"{each.resource}: {each.message}" for each in found if each.level.value == "Error")
