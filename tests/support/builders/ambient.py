"""Small resources for tests of ambient configuration."""

from __future__ import annotations

from typing import Any

from tests.support.builders.resources import mesh_config, resource

GATEWAY_API = "gateway.networking.k8s.io"
GROUPS = {"Gateway": GATEWAY_API, "GatewayClass": GATEWAY_API, "Service": "", "ServiceEntry": "networking.istio.io"}
USES = {"istio.io/use-waypoint": "waypoint"}


SETTING = mesh_config("ambientOnSidecars: true")


def waypoint(traffic: str = "service", **metadata: Any) -> str:
    spec = {"gatewayClassName": "istio-waypoint", "listeners": [{"name": "mesh", "port": 15008, "protocol": "HBONE"}]}
    labels = {"istio.io/waypoint-for": traffic}
    return resource("Gateway", "waypoint", spec, api=f"{GATEWAY_API}/v1", labels=labels, **metadata)


def namespace(labels: dict[str, str]) -> str:
    return resource("Namespace", "default", None, labels=labels)


def service(name: str, labels: dict[str, str], port: str = "http", app: str = "") -> str:
    spec = {"selector": {"app": app or name}, "ports": [{"name": port, "port": 80, "targetPort": 8080}]}
    return resource("Service", name, spec, labels=labels)


def route(parent: str, backend: str, *filters: Any) -> str:
    """Without a backend, a filter must respond."""
    rule = {"filters": filters, "backendRefs": [{"name": backend, "port": 80}] if backend else []}
    spec = {"parentRefs": [{"group": "", "kind": "Service", "name": parent}], "rules": [rule]}
    return resource("HTTPRoute", parent, spec)


def targets(target: str) -> dict[str, Any]:
    """``KIND/NAME``, or the label ``app`` for a selector."""
    kind, _, name = target.rpartition("/")
    if not kind:
        return {"selector": {"matchLabels": {"app": name}}}
    return {"targetRefs": [{"group": GROUPS[kind], "kind": kind, "name": name}]}


def policy(target: str, *rules: Any, action: str = "ALLOW", **metadata: Any) -> str:
    name = f"{action}-{target}".lower().replace("/", "-")
    spec = {**targets(target), "action": action, "rules": rules}
    return resource("AuthorizationPolicy", name, spec, **metadata)


def source(**fields: Any) -> dict[str, Any]:
    return {"from": [{"source": fields}]}


def to(**fields: Any) -> dict[str, Any]:
    return {"to": [{"operation": fields}]}


def when(key: str, **values: list[str]) -> dict[str, object]:
    return {"when": [{"key": key, **values}]}


def principal(account: str, namespace: str = "default") -> list[str]:
    return [f"cluster.local/ns/{namespace}/sa/{account}"]


AMBIENT_NAMESPACE = SETTING + namespace({"istio.io/dataplane-mode": "ambient"})


def pod(name, address, phase="Running", **labels):
    labels = {"app": name, "security.istio.io/tlsMode": "istio", **labels}
    status = {"phase": phase, "podIP": address, "conditions": [{"type": "Ready", "status": "True"}]}
    spec = {"serviceAccountName": name, "containers": [{"name": "a", "image": "a"}]}
    return resource("Pod", name, spec, labels=labels, status=status)


NETWORKING = "networking.istio.io/v1"
FROM_WEB = source(principals=principal("web"))

USUAL = waypoint() + service("reviews", USES)
GET = to(methods=["GET"])
FOR_WAYPOINT = policy("Gateway/waypoint", GET)
WEB, WAYPOINT = principal("web"), principal("waypoint")
ALL = "web GET, web POST, other GET, other POST, plain GET, plain POST"
IN_MESH = "web GET, web POST, other GET, other POST"
GETS = "web GET, other GET, plain GET"
ELSEWHERE = {**USES, "istio.io/use-waypoint-namespace": "shared"}

WAYPOINT_CASES = {
    "gateway": (USUAL + FOR_WAYPOINT, GETS),
    "service": (USUAL + policy("Service/reviews", source(principals=WEB) | GET), "web GET"),
    "service without a waypoint": (service("reviews", {}) + policy("Service/reviews", GET), GETS),
    "class": (USUAL + policy("GatewayClass/istio-waypoint", GET, namespace="istio-system"), GETS),
    "class outside the root namespace": (USUAL + policy("GatewayClass/istio-waypoint", GET), ALL),
    "one of two policies allows": (USUAL + policy("Gateway/waypoint") + policy("Service/reviews", GET), GETS),
    "label of the namespace": (waypoint() + service("reviews", {}) + namespace(USES) + FOR_WAYPOINT, GETS),
    "none": (waypoint() + service("reviews", {"istio.io/use-waypoint": "none"}) + namespace(USES) + FOR_WAYPOINT, ALL),
    "another namespace": (
        waypoint(namespace="shared")
        + service("reviews", ELSEWHERE)
        + policy("Gateway/waypoint", GET, namespace="shared")
        + policy("Gateway/waypoint"),
        GETS,
    ),
    "waypoint for nothing": (waypoint("none") + service("reviews", USES) + FOR_WAYPOINT, ALL),
    "waypoint for workloads": (waypoint("workload") + service("reviews", {}) + namespace(USES) + FOR_WAYPOINT, GETS),
    "waypoint for all": (
        waypoint("all")
        + service("reviews", {})
        + namespace(USES)
        + policy("Gateway/waypoint")
        + policy("Service/reviews", GET),
        GETS,
    ),
    "missing waypoint": (service("reviews", USES) + FOR_WAYPOINT, GETS),
    "second service of the pods": (USUAL + service("twin", {}, app="reviews") + policy("Service/twin", GET), GETS),
    "port of the service": (USUAL + policy("Service/reviews", to(ports=["80"], methods=["GET"])), GETS),
    "port of the pod": (USUAL + policy("Service/reviews", to(ports=["8080"])), ""),
    "denied port": (USUAL + policy("Service/reviews", when("destination.port", values=["80"]), action="DENY"), ""),
    "both must allow": (USUAL + FOR_WAYPOINT + policy("reviews", source(principals=WEB)), "web GET"),
    "only the waypoint": (USUAL + FOR_WAYPOINT + policy("reviews", source(principals=WAYPOINT)), "web GET, other GET"),
    "only its namespace": (USUAL + policy("reviews", when("source.namespace", values=["default"])), IN_MESH),
    "all but the waypoint": (USUAL + policy("reviews", source(notPrincipals=WAYPOINT), action="DENY"), IN_MESH),
    "denied caller": (
        USUAL + policy("reviews", source(principals=WEB), action="DENY"),
        "other GET, other POST, plain GET, plain POST",
    ),
    "an unused waypoint": (waypoint() + service("reviews", {}) + policy("reviews", source(principals=WAYPOINT)), ""),
    "HTTP in a selector policy": (USUAL + policy("reviews", GET), GETS),
}
