"""Who may call a pod in ambient mode. The cases follow ``tests/integration/ambient`` of Istio, and name its tests.

Each case has the calls that Istio allows. If meshd allows others, the case also has these, and the finding for them.
"""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.registry import run
from meshd.config.compiler.policies.ztunnel import as_in_ztunnel, denied_connections
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.kinds.security import From, Rule, To
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.net.address import Address
from meshd.net.http.headers import RequestHead
from meshd.policy.authz.filter import ConnectionSubject
from meshd.policy.authz.rules import compile_rule
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.filters import Authorization
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import ConnectionInfo, namespace_of
from tests.support.builders.ambient import (
    AMBIENT_NAMESPACE,
    USES,
    pod,
    policy,
    principal,
    route,
    service,
    source,
    to,
    waypoint,
    when,
)
from tests.support.builders.configurations import CUSTOM
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource

CALLS = {
    # The caller, the service that it calls ("" for the address of the pod), and the method.
    "web": ("web", "app", "GET"),
    "post": ("web", "app", "POST"),
    "other": ("other", "app", "GET"),
    "pod": ("web", "", "GET"),
    "outside": ("", "", "GET"),
}
TWIN_CALL = {"twin": ("web", "twin", "GET")}
ALL = "web post other pod outside"

BARE, SERVED, TCP = service("app", {}), waypoint() + service("app", USES), service("app", {}, port="tcp")
TWIN = service("twin", {}, app="app")
GET, WEB, WAYPOINT = to(methods=["GET"]), source(principals=principal("web")), source(principals=principal("waypoint"))
ONLY_WAYPOINT = policy("app", WAYPOINT)
FOR_PODS = waypoint("workload") + BARE
FOR_ALL = waypoint("all") + service("app", USES)


def mtls(mode, **spec):
    name = "own" if spec else "default"
    return resource("PeerAuthentication", name, {"mtls": {"mode": mode}, **spec})


def at_port(mode, of_port):
    return mtls(mode, selector={"matchLabels": {"app": "app"}}, portLevelMtls={"8080": {"mode": of_port}})


CASES = {
    "Services": (SERVED, ALL),
    "PeerAuthentication strict": (BARE + mtls("STRICT"), "web post other pod"),
    "PeerAuthentication permissive port": (BARE + mtls("STRICT") + at_port("UNSET", "PERMISSIVE"), ALL),
    "PeerAuthentication strict port": (BARE + mtls("PERMISSIVE") + at_port("UNSET", "STRICT"), "web post other pod"),
    "denied trust domain": (TCP + policy("app", source(trustDomains=["cluster.local"]), action="DENY"), "outside"),
    "denied trust domain in a condition": (
        TCP + policy("app", {"when": [{"key": "source.trustDomain", "values": ["cluster.local"]}]}, action="DENY"),
        "outside",
    ),
    "allowed trust domain": (TCP + policy("app", source(trustDomains=["cluster.local"])), "web post other pod"),
    "AuthorizationL4": (TCP + policy("app", WEB), "web post pod"),
    "AuthorizationL4 with a waypoint": (
        waypoint()
        + service("app", USES, port="tcp")
        + policy("Service/app", WEB)
        + policy("app", source(principals=[*principal("web"), *principal("waypoint")])),
        "web post pod",
    ),
    "AuthorizationGateway, the port of the pod": (BARE + policy("app", WEB | to(ports=["8080"])), "web post pod"),
    "AuthorizationGateway, the port of the service": (BARE + policy("app", WEB | to(ports=["80"])), ""),
    "AuthorizationServiceAttached": (
        SERVED + policy("Service/app", WEB),
        "web post pod outside",
        "web post pod",
        "MD0171",
    ),
    "AuthorizationWaypointDefaultDeny": (SERVED + policy("app"), ""),
    "AuthorizationWaypointDefaultDeny, waypoint allowed": (SERVED + ONLY_WAYPOINT, "web post other"),
    "AuthorizationWaypointDefaultDeny, class": (
        SERVED + ONLY_WAYPOINT + policy("GatewayClass/istio-waypoint", namespace="istio-system"),
        "",
    ),
    "AuthorizationWaypointDefaultDeny, waypoint for pods": (FOR_PODS + ONLY_WAYPOINT, "pod"),
    "AuthorizationL7": (SERVED + ONLY_WAYPOINT + policy("Gateway/waypoint", WEB | GET), "web"),
    "AuthorizationL7 with DENY": (SERVED + ONLY_WAYPOINT + policy("Gateway/waypoint", GET, action="DENY"), "post"),
    "AuthorizationL7 without a waypoint": (BARE + policy("app", GET), ""),
    "ALLOW keeps its other rules": (BARE + policy("app", GET, WEB), "web post pod"),
    "ALLOW with remote addresses": (BARE + policy("app", source(remoteIpBlocks=["10.0.0.0/8"])), ""),
    "ALLOW with a server name": (BARE + policy("app", when("connection.sni", values=["*"])), ""),
    "DENY loses its method": (BARE + policy("app", to(ports=["8080"], methods=["PUT"]), action="DENY"), ""),
    "DENY with only a method": (BARE + policy("app", WEB | GET, action="DENY"), ALL, "post other outside", "MD0163"),
    "DENY with only a method, for TCP": (TCP + policy("app", GET, action="DENY"), ALL),
    "DENY keeps its caller": (
        TCP + policy("app", source(principals=principal("web"), requestPrincipals=["a/b"]), action="DENY"),
        "other outside",
    ),
    "DENY with only a token": (TCP + policy("app", source(requestPrincipals=["a/b"]), action="DENY"), ALL),
    "DENY with a header": (TCP + policy("app", when("request.headers[a]", values=["b"]), action="DENY"), ALL),
    "DENY with a known condition": (
        TCP + policy("app", when("source.namespace", values=["default"]), action="DENY"),
        "outside",
    ),
    "DENY for all but the waypoint": (
        SERVED + policy("app", source(notPrincipals=principal("waypoint")), action="DENY"),
        "web post other",
    ),
    "a rule for the caller": (SERVED + policy("app", WEB), "pod", "web post pod", "MD0169"),
    "BogusUseWaypoint": (service("app", USES), ALL),
    "a policy without a waypoint": (BARE + policy("Service/app", WEB), ALL, "web post pod", "MD0169"),
    "a waypoint for all": (
        FOR_ALL + policy("Gateway/waypoint") + policy("Service/app", GET) + ONLY_WAYPOINT,
        "web other",
    ),
    "a waypoint for pods": (FOR_PODS + policy("Gateway/waypoint", WEB), ALL, "web post pod", "MD0171"),
    "a second service": (SERVED + TWIN + ONLY_WAYPOINT, "web post other"),
    "a second service as a backend": (SERVED + TWIN + route("app", "twin") + ONLY_WAYPOINT, "web post other"),
    "a second service and a policy": (
        SERVED + TWIN + policy("Service/app", GET, action="DENY") + policy("app", WEB, WAYPOINT),
        "post pod twin",
        "post",
        "MD0171",
    ),
}


def is_allowed(listener, caller, host, method):
    protocols = ("istio-http/1.1",) if caller else ("http/1.1",)
    chain = select_chain(listener, ConnectionProperties(8080, "", "tls" if caller else "raw_buffer", protocols))
    if chain is None:
        return False
    name, peer = (principal(caller)[0] if caller else ""), Address("10.0.0.9", 1)
    sni = f"outbound_.80_._.{host}.default.svc.cluster.local" if host else ""
    connection = ConnectionInfo(
        Direction.INBOUND, peer, Address("10.0.0.1", 8080), 8080, name, namespace_of(name), server_name=sni
    )
    subject = ConnectionSubject(connection, RequestHead(method.encode(), b"/", (host or "10.0.0.1").encode()))

    def matches(policies, *, denies):
        rules = (rule for each in policies for rule in each.rules)
        return any(compile_rule(each, "", 0, http=bool(chain.http), denies=denies).test(subject) for each in rules)

    return not any(
        matches(each.deny, denies=True) or not (each.allow is None or matches(each.allow, denies=False))
        for each in (chain.http or chain).filters
        if isinstance(each, Authorization)
    )


@pytest.mark.parametrize("name", CASES)
def test_allowed_calls(name):
    text, of_istio, *difference = CASES[name]
    labels = {"app": "app", **(USES if '"workload"' in text or '"all"' in text else {})}
    found = documents(AMBIENT_NAMESPACE + pod("app", "10.0.0.1", **labels) + text)
    snapshot = compile_snapshot(Mesh.of(found), ProxyAttributes(labels=tuple(labels.items()), address="10.0.0.1"))
    listener = next(each for each in snapshot.listeners if each.name == "virtualInbound")
    calls = CALLS | (TWIN_CALL if TWIN in text else {})
    allowed = " ".join(each for each, call in calls.items() if is_allowed(listener, *call))
    assert allowed == (difference[0] if difference else of_istio)
    if difference:
        assert difference[1] in {each.code for each in run(AnalyzerContext(found))}


def test_the_rules_for_an_authorizer_stay():
    (custom,) = Mesh.of(documents(CUSTOM)).authorization_policies
    assert as_in_ztunnel(custom, tcp=True).resource == custom.resource


def test_an_empty_alternative_denies_nothing():
    assert denied_connections(Rule(from_=(From(),))) is denied_connections(Rule(to=(To(),))) is None
