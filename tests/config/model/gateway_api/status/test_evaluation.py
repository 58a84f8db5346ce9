"""The status of the objects of the Gateway API."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.documents.source import read_entries
from meshd.config.kinds.fields import freeze, thaw
from meshd.config.model.gateway_api.status.conditions import OWN_CONTROLLER, ResourceStatus
from meshd.config.model.gateway_api.status.evaluation import resource_statuses
from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import LOADER, documents
from tests.support.builders.gateway_api import CLASS, condition_texts
from tests.support.builders.resources import resource

DOOR = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: door, generation: 3}
spec:
  gatewayClassName: meshd
  listeners:
  - {name: http, port: 80, protocol: HTTP, hostname: "*.example.com"}
  - {name: again, port: 80, protocol: HTTP, hostname: "*.example.com"}
  - name: https
    port: 443
    protocol: HTTPS
    hostname: door.example.com
    tls: {certificateRefs: [{name: door}]}
---
"""
SERVICE = resource("Service", "web", "{ports: [{port: 80}]}")


def route(parent: str = "name: door", hostname: str = "web.example.com", backend: str = "name: web, port: 80") -> str:
    return resource(
        "HTTPRoute",
        "web",
        f"{{parentRefs: [{{{parent}}}], hostnames: [{hostname}], rules: [{{backendRefs: [{{{backend}}}]}}]}}",
        generation="2",
    )


def stands(text: str, kind: str, **serving: tuple[str, ...]) -> ResourceStatus:
    found = documents(text)
    made = resource_statuses(found, Mesh.of(found), {("default", name): each for name, each in serving.items()})
    (standing,) = (each for each in made if each.document.kind == kind)
    return standing


def test_only_the_controller_of_a_class_speaks() -> None:
    found = documents(CLASS.replace(OWN_CONTROLLER, "istio.io/gateway-controller") + DOOR + route() + SERVICE)
    assert resource_statuses(found, Mesh.of(found), {}) == ()


def test_a_gateway_and_its_listeners() -> None:
    text = CLASS + DOOR + route() + SERVICE
    idle, running = stands(text, "Gateway"), stands(text, "Gateway", door=("10.0.0.1",))
    assert condition_texts(idle.conditions) == {
        "Accepted": "True ListenersNotValid",
        "Programmed": "False NoResources",
        "ResolvedRefs": "True ResolvedRefs",
    }
    assert condition_texts(running.conditions)["Programmed"] == "True Programmed"
    http, again, https = running.listeners or ()
    assert (http.routes, http.kinds) == (1, ("GRPCRoute", "HTTPRoute"))
    assert condition_texts(again.conditions)["Conflicted"] == "True HostnameConflict"
    assert condition_texts(https.conditions)["ResolvedRefs"] == "False InvalidCertificateRef"


SECRET = """
apiVersion: v1
kind: Secret
metadata: {name: door}
stringData: {tls.crt: -----BEGIN CERTIFICATE-----, tls.key: -----BEGIN PRIVATE KEY-----}
---
"""


@pytest.mark.parametrize(
    ("listener", "expected"),
    [
        ("port: 81, protocol: HTTP", "True Accepted, False NoConflicts, True ResolvedRefs, False Pending"),
        (
            "port: 81, protocol: HTTP, allowedRoutes: {kinds: [{kind: HTTPRoute}, {kind: TCPRoute}]}",
            "True Accepted, False NoConflicts, False Pending, False InvalidRouteKinds",
        ),
        ("port: 80, protocol: TCP", "False ProtocolConflict, False ProtocolConflict, True ProtocolConflict"),
        ("port: 81, protocol: UDP", "False UnsupportedProtocol, False NoConflicts, True ResolvedRefs, False Pending"),
        (
            "port: 444, protocol: HTTPS, tls: {certificateRefs: [{name: door}, {name: lost}]}",
            "True Accepted, False NoConflicts, True ResolvedRefs, False Pending",
        ),
        (
            "port: 444, protocol: HTTPS, tls: {certificateRefs: [{name: door, namespace: x}]}",
            "False NoValidCACertificate, False NoConflicts, False RefNotPermitted, False Invalid",
        ),
    ],
)
def test_what_is_said_of_a_listener(listener: str, expected: str) -> None:
    text = CLASS + DOOR.replace("  - name: https", f"  - {{name: more, {listener}}}\n  - name: https") + SECRET
    listener_status = (stands(text, "Gateway").listeners or ())[2]
    assert ", ".join(f"{each.holds} {each.reason}" for each in listener_status.conditions) == expected


@pytest.mark.parametrize(
    ("changed", "accepted", "resolved"),
    [
        ({}, "True Accepted", "True ResolvedRefs"),
        ({"hostname": "example.org"}, "False NoMatchingListenerHostname", "True ResolvedRefs"),
        ({"parent": "name: door, sectionName: x"}, "False NoMatchingParent", "True ResolvedRefs"),
        ({"parent": "name: door, port: 90"}, "False NoMatchingParent", "True ResolvedRefs"),
        ({"parent": 'name: web, kind: Service, group: ""'}, "True Accepted", "True ResolvedRefs"),
        ({"parent": 'name: db, kind: Service, group: ""'}, "False NoMatchingParent", "True ResolvedRefs"),
        ({"backend": "name: db, port: 80"}, "True Accepted", "False BackendNotFound"),
        ({"backend": "name: web, port: 81"}, "True Accepted", "True ResolvedRefs"),
        ({"backend": "name: db, port: 80}, {name: web, port: 80"}, "True Accepted", "False BackendNotFound"),
        ({"backend": "name: web, port: 80, namespace: x"}, "True Accepted", "False RefNotPermitted"),
        ({"backend": "name: web, kind: Disk, group: x.io"}, "True Accepted", "False InvalidKind"),
    ],
)
def test_a_route_by_its_parent(changed: dict[str, str], accepted: str, resolved: str) -> None:
    standing = stands(CLASS + DOOR + SERVICE + route(**changed), "HTTPRoute")
    ((_, conditions),) = standing.parents or ()
    assert condition_texts(conditions) == {"Accepted": accepted, "ResolvedRefs": resolved}


def test_a_listener_takes_routes_of_its_own_namespace() -> None:
    elsewhere = route("name: door, namespace: default").replace("name: web, gen", "name: web, namespace: x, gen")
    ((_, conditions),) = stands(CLASS + DOOR + SERVICE + elsewhere, "HTTPRoute").parents or ()
    assert condition_texts(conditions)["Accepted"] == "False NotAllowedByListeners"


LISTENERS = """
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: more, namespace: shop}
spec:
  parentRef: {name: door, namespace: default}
  listeners: [{name: own, port: 8080, protocol: HTTP}]
---
"""


def test_listeners_of_others_stand_as_their_gateway_lets_them() -> None:
    refused = stands(CLASS + DOOR + LISTENERS, "ListenerSet", door=("10.0.0.1",))
    assert condition_texts(refused.conditions) == {"Accepted": "False NotAllowed", "Programmed": "False NotAllowed"}
    allowed = DOOR.replace("  listeners:", "  allowedListeners: {namespaces: {from: All}}\n  listeners:")
    standing = stands(CLASS + allowed + LISTENERS, "ListenerSet", door=("10.0.0.1",))
    assert condition_texts(standing.conditions) == {"Accepted": "True Accepted", "Programmed": "True Programmed"}
    assert [(each.name, each.routes) for each in standing.listeners or ()] == [("own", 0)]
    attached = stands(CLASS + allowed + LISTENERS, "Gateway").written({}, "now")
    assert attached["attachedListenerSets"] == 1
    assert stands(CLASS + DOOR + LISTENERS, "Gateway").written(attached, "now")["attachedListenerSets"] == 0
    assert "attachedListenerSets" not in stands(CLASS + DOOR, "Gateway").written({}, "now")
    elsewhere = LISTENERS.replace("name: door", "name: other")
    found = documents(CLASS + DOOR + elsewhere)
    assert not [each for each in resource_statuses(found, Mesh.of(found), {}) if each.document.kind == "ListenerSet"]


def test_a_status_keeps_what_others_wrote_and_since_when_something_holds() -> None:
    text = CLASS + DOOR + SERVICE + route()
    standing = stands(text, "HTTPRoute")
    theirs = {"controllerName": "example.com/other", "parentRef": {"name": "door"}, "conditions": []}
    first = standing.written({"parents": [theirs]}, "then")
    assert first["parents"][0] == theirs
    ours = first["parents"][1]
    reference = {"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "door"}
    assert (ours["controllerName"], ours["parentRef"]) == (OWN_CONTROLLER, reference)
    assert {each["observedGeneration"] for each in ours["conditions"]} == {2}
    assert standing.written(first, "now") == first, "nothing is new"
    document = attrs.evolve(standing.document, status=freeze(first))
    assert attrs.evolve(standing, document=document).is_current
    changed = stands(text.replace("web.example.com", "example.org"), "HTTPRoute").written(first, "now")
    since = {each["type"]: each["lastTransitionTime"] for each in changed["parents"][1]["conditions"]}
    assert since == {"Accepted": "now", "ResolvedRefs": "then"}


def test_a_route_that_leaves_is_spoken_of_no_more() -> None:
    found = documents(CLASS + DOOR + SERVICE + route("name: another"))
    assert not [each for each in resource_statuses(found, Mesh.of(found), {}) if each.document.kind == "HTTPRoute"]
    given = freeze({"parents": [{"controllerName": OWN_CONTROLLER, "parentRef": {"name": "door"}, "conditions": []}]})
    left = tuple(attrs.evolve(each, status=given) if each.kind == "HTTPRoute" else each for each in found)
    (standing,) = (each for each in resource_statuses(left, Mesh.of(left), {}) if each.document.kind == "HTTPRoute")
    assert not standing.is_current
    assert standing.written(thaw(given), "now") == {"parents": []}


@pytest.mark.parametrize(
    "frontend",
    [
        "default: {validation: VALIDATION}",
        "default: {}, perPort: [{port: 443, tls: {validation: VALIDATION}}]",
    ],
)
def test_a_gateway_tells_that_it_accepts_clients_without_a_valid_certificate(frontend: str) -> None:
    def status(mode: str) -> ResourceStatus:
        validation = f"{{mode: {mode}, caCertificateRefs: [{{group: '', kind: ConfigMap, name: roots}}]}}"
        tls = f"  tls: {{frontend: {{{frontend.replace('VALIDATION', validation)}}}}}\n  listeners:"
        return stands(CLASS + DOOR.replace("  listeners:", tls), "Gateway")

    written = status("AllowInsecureFallback").written({}, "now")
    given = {each["type"]: each["reason"] for each in written["conditions"] if each["status"] == "True"}
    assert given["InsecureFrontendValidationMode"] == "ConfigurationChanged"
    later = status("AllowValidOnly").written(written, "later")
    assert "InsecureFrontendValidationMode" not in {each["type"] for each in later["conditions"]}


AUTHORITY = resource("ConfigMap", "roots", '{ca.crt: "-----BEGIN CERTIFICATE-----"}')
OK = {"Accepted": "True Accepted", "ResolvedRefs": "True ResolvedRefs"}


def policy(
    name: str = "tls", target: str = "kind: Service, name: web", authority: str = "ConfigMap, name: roots"
) -> str:
    return f"""
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {{name: {name}, generation: 4}}
spec:
  targetRefs: [{{group: "", {target}}}]
  validation: {{hostname: web.example.com, caCertificateRefs: [{{group: "", kind: {authority}}}]}}
---
"""


def statuses(*policies: str, rest: str = SERVICE) -> dict[str, ResourceStatus]:
    found = documents(CLASS + DOOR + AUTHORITY + rest + route() + "".join(policies))
    made = resource_statuses(found, Mesh.of(found), {})
    return {each.document.name: each for each in made if each.document.kind == "BackendTLSPolicy"}


@pytest.mark.parametrize(
    ("authority", "expected"),
    [
        ("ConfigMap, name: roots", OK),
        (
            "ConfigMap, name: nobody",
            {"Accepted": "False NoValidCACertificate", "ResolvedRefs": "False InvalidCACertificateRef"},
        ),
        ("Secret, name: roots", {"Accepted": "False NoValidCACertificate", "ResolvedRefs": "False InvalidKind"}),
    ],
)
def test_the_certificates_of_a_policy(authority: str, expected: dict[str, str]) -> None:
    [(gateway, conditions)] = statuses(policy(authority=authority))["tls"].ancestors or ()
    assert (gateway.namespace, gateway.name) == ("default", "door")
    assert condition_texts(conditions) == expected


def test_an_invalid_policy_is_not_accepted() -> None:
    (entry,) = read_entries(LOADER, policy(authority="ConfigMap, nam: roots"), "a.yaml")
    found = (*documents(CLASS + DOOR + SERVICE + route()), entry.stand_in)
    [(_, conditions)] = resource_statuses(found, Mesh.of(found), {})[-1].ancestors
    assert condition_texts(conditions)["Accepted"] == "False Invalid"


def test_the_older_of_two_policies_for_a_service_applies() -> None:
    found = statuses(
        policy("a"), policy("b"), policy("c", target="kind: Service, name: web, sectionName: http"), rest=NAMED
    )
    given = {
        name: condition_texts(conditions) for name, each in found.items() for _, conditions in each.ancestors or ()
    }
    assert given == {"a": OK, "b": OK | {"Accepted": "False Conflicted"}, "c": OK}


NAMED = SERVICE.replace("port: 80", "port: 80, name: http")


def test_a_policy_has_no_status_if_no_route_leads_to_its_service() -> None:
    assert not statuses(policy(target="kind: Service, name: other"))


def test_the_written_status() -> None:
    written = statuses(policy())["tls"].written({"ancestors": [{"controllerName": "example.com/other"}]}, "now")
    other, own = written["ancestors"]
    assert other == {"controllerName": "example.com/other"}
    assert own["ancestorRef"] == {
        "group": "gateway.networking.k8s.io",
        "kind": "Gateway",
        "name": "door",
        "namespace": "default",
    }
    assert {each["observedGeneration"] for each in own["conditions"]} == {4}
