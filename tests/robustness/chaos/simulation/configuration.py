"""The addresses and resources of a setup, and the snapshots that the real compiler makes of them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import lru_cache

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.net.address import Address
from meshd.protocol.snapshot.root import Snapshot
from tests.robustness.chaos.simulation.scenario import Setup
from tests.support.builders.documents import documents
from tests.support.builders.envoy import patch, typed
from tests.support.builders.envoy_filters import script
from tests.support.builders.resources import mesh_config, resource
from tests.support.mesh.nginx import ingress

APP, DOWN = "app.default.svc.cluster.local", "down.test"
APP_VIP, PORT, GATEWAY_PORT, OUTBOUND_PORT, INBOUND_PORT = "10.96.0.1", 9080, 80, 15001, 15006
CALLER, GATEWAY, REPLICAS = "10.0.0.1", "10.0.0.2", ("10.0.1.1", "10.0.1.2")
SERVICES = {"mirror": "10.0.2.1", "authorizer": "10.0.2.2", "lua_call": "10.0.2.3"}
"""The servers of the features with these names."""
ENTRIES = {
    "caller": Address(CALLER, OUTBOUND_PORT),
    "gateway": Address(GATEWAY, GATEWAY_PORT),
    "sidecar": Address(REPLICAS[0], INBOUND_PORT),
}
CONTEXTS = {"caller": "SIDECAR_OUTBOUND", "gateway": "GATEWAY", "sidecar": "SIDECAR_INBOUND"}
MAX_CHECKED_SIZE = 20
"""The bytes of a body that the authorizer gets."""
POOL = {"idleTimeout": "30s"}
"""The connections between proxies close before the last check."""
LUA = {
    "lua_body": "function envoy_on_request(h) h:body() end function envoy_on_response(h) h:body() end",
    "lua_chunks": """
        function envoy_on_request(h) for chunk in h:bodyChunks() do chunk:length() end end
        function envoy_on_response(h)
          for chunk in h:bodyChunks() do chunk:setBytes(chunk:getBytes(0, chunk:length())) end
        end""",
    "lua_call": """
        function envoy_on_request(h)
          local head = {[":method"] = "POST", [":path"] = h:headers():get(":path"), [":authority"] = "lua-call.test"}
          h:httpCall("outbound|9080||lua-call.test", head, "", 60000)
        end""",
}

_parse = lru_cache(maxsize=1024)(documents)


def hosts(setup: Setup, role: str) -> tuple[str, ...]:
    return REPLICAS[: setup.replicas] if role == "sidecar" else (ENTRIES[role].host,)


@lru_cache(maxsize=32)
def snapshot(setup: Setup, role: str, host: str, *, is_changed: bool, denies: bool) -> Snapshot:
    """``is_changed`` selects the second of two configurations that allow the same calls."""
    attributes = ProxyAttributes(
        "gateway" if role == "gateway" else "sidecar",
        service_account=role,
        name=role,
        labels=[("app", role), ("version", "v1"), *[("istio", "ingressgateway")] * (role == "gateway")],
        address=host,
        app_ports=(PORT,) if role == "sidecar" else (),
    )
    return compile_snapshot(_mesh(setup, is_changed=is_changed, denies=denies), attributes)


@lru_cache(maxsize=4)
def _mesh(setup: Setup, *, is_changed: bool, denies: bool) -> Mesh:
    texts = [*_services(setup, is_changed=is_changed), *_routes(setup), *_filters(setup)]
    if "gateway" in setup.chain and "spool" not in setup.features:
        texts.append(_gateway(setup, GATEWAY_PORT + (denies and setup.denial == "listener")))
    if denies:
        texts += _denial(setup)
    return Mesh.of(tuple(document for text in texts for document in _parse(text)))


def _service_entry(name: str, address: str, protocol: str, port: int = PORT) -> str:
    ports = [{"number": port, "name": "main", "protocol": protocol}]
    spec = {"hosts": [f"{name}.test"], "ports": ports, "resolution": "STATIC", "endpoints": [{"address": address}]}
    return resource("ServiceEntry", name, spec)


def _services(setup: Setup, *, is_changed: bool) -> Iterator[str]:
    ports = [{"name": setup.protocol.lower(), "port": PORT}]
    yield resource("Service", "app", {"clusterIP": APP_VIP, "selector": {"app": "sidecar"}, "ports": ports})
    for number, host in enumerate(REPLICAS[: 1 if is_changed else setup.replicas]):
        has_sidecar = "sidecar" in setup.chain
        labels = {"app": "sidecar", "security.istio.io/tlsMode": "istio" if has_sidecar else "disabled"}
        spec = {"address": host, "labels": labels, "serviceAccount": "sidecar"}
        annotations = {"meshd.dev/inbound-port": str(INBOUND_PORT)} if has_sidecar else {}
        yield resource("WorkloadEntry", f"app-{number}", spec, annotations=annotations)
    yield resource("DestinationRule", "app", {"host": APP, "trafficPolicy": _traffic(setup, is_changed=is_changed)})
    if setup.protocol != "TCP":
        yield _service_entry("down", "10.0.2.9", "HTTP")
    if setup.chain[:2] == ("caller", "gateway"):
        yield _service_entry("gateway", GATEWAY, setup.protocol, GATEWAY_PORT)
        spec = {"host": "gateway.test", "trafficPolicy": {"connectionPool": {"http": POOL}}}
        yield resource("DestinationRule", "gateway", spec)
    for name, host in SERVICES.items():
        if name in setup.features:
            yield _service_entry(name.replace("_", "-"), host, setup.protocol if name == "mirror" else "HTTP")


def _traffic(setup: Setup, *, is_changed: bool) -> dict:
    tcp, http, policy = {"connectTimeout": "20s" if is_changed else "30s"}, dict(POOL), {}
    if "h2_upgrade" in setup.features and not is_changed:
        http["h2UpgradePolicy"] = "UPGRADE"
    if "short_connections" in setup.features:
        http |= {"maxRequestsPerConnection": 2, "idleTimeout": "0.125s"}
    if "outliers" in setup.features:
        ejection = {"baseEjectionTime": "1s", "interval": "1s", "maxEjectionPercent": 100}
        policy["outlierDetection"] = {"consecutive5xxErrors": 3, **ejection}
    if "breakers" in setup.features:
        tcp["maxConnections"] = 1
        http |= {"http1MaxPendingRequests": 2, "maxRetries": 1}
        policy["outlierDetection"] = {"consecutive5xxErrors": 2, "baseEjectionTime": "1s", "interval": "10s"}
    if setup.protocol == "TCP":
        names = {"timeout": "maxConnectionDuration", "try_timeout": "idleTimeout"}
        tcp |= {name: "1s" for feature, name in names.items() if feature in setup.features}
    if "server_tls" in setup.features:
        policy["tls"] = {"mode": "SIMPLE", "sni": APP, "insecureSkipVerify": True}
    return {**policy, "connectionPool": {"tcp": tcp, "http": http}}


def _gateway(setup: Setup, port: int) -> str:
    plain, secure = ("TCP", "TLS") if setup.protocol == "TCP" else ("HTTP", "HTTPS")
    server = {"hosts": ["*"], "port": {"number": port, "name": "main", "protocol": plain}}
    if "client_tls" in setup.features:
        server["port"]["protocol"], server["tls"] = secure, {"mode": "SIMPLE", "credentialName": "web"}
    return resource("Gateway", "gateway", {"selector": {"app": "gateway"}, "servers": [server]})


def _route(host: str, port: int = PORT) -> dict:
    return {"route": [{"destination": {"host": host, "port": {"number": port}}}]}


def _routes(setup: Setup) -> Iterator[str]:
    if "spool" in setup.features:
        yield ingress({"proxy-body-size": "0"}, host=APP, to="app")
        return
    for role in setup.chain:
        if role == "sidecar":
            continue
        rule = _route("gateway.test", GATEWAY_PORT) if role == "caller" and "gateway" in setup.chain else _route(APP)
        rules = {"tcp": [rule]} if setup.protocol == "TCP" else {"http": [rule | _http_settings(setup, role)]}
        gateways = ["mesh" if role == "caller" else "gateway"]
        yield resource("VirtualService", role, {"hosts": [APP], "gateways": gateways, **rules})
    if setup.chain == ("gateway",) and setup.protocol != "TCP":
        yield resource("VirtualService", "down", {"hosts": [DOWN], "gateways": ["gateway"], "http": [_route(DOWN)]})


def _http_settings(setup: Setup, role: str) -> dict:
    settings = {}
    if setup.retry_on == "off":
        settings["retries"] = {"attempts": 0}
    elif setup.retry_on != "default":
        timeout = {"perTryTimeout": "0.125s"} if "try_timeout" in setup.features else {}
        settings["retries"] = {"attempts": 2, "retryOn": setup.retry_on, **timeout}
    if "timeout" in setup.features:
        settings["timeout"] = "1s"
    if "mirror" in setup.features and role == setup.chain[0]:
        settings["mirror"] = {"host": "mirror.test", "port": {"number": PORT}}
    return settings


def _selector(role: str) -> dict:
    return {"selector": {"matchLabels": {"app": role}}}


def _filters(setup: Setup) -> Iterator[str]:
    role, features = setup.filters_at, setup.features
    settings = {"accessLogFile": "/dev/stdout", "tcpConnectionReuse": "tcp_reuse" in features}
    if "spool" in features:
        settings["ingressNginx"] = {}
    if "authorizer" in features:
        body = {"maxRequestBytes": MAX_CHECKED_SIZE, "allowPartialMessage": True}
        service = {"service": "authorizer.test", "port": PORT, "timeout": "60s", "includeRequestBodyInCheck": body}
        settings["extensionProviders"] = [{"name": "authorizer", "envoyExtAuthzHttp": service}]
        spec = {**_selector(role), "action": "CUSTOM", "provider": {"name": "authorizer"}, "rules": [{}]}
        yield resource("AuthorizationPolicy", "authorizer", spec)
    yield mesh_config(json.dumps(settings))
    once = {"per": "day", "by": ["request.path"]}
    if "rate_limit" in features:
        yield resource(
            "RateLimit", "once", {**_selector(setup.chain[-1]), "limits": [{"requests": 1, **once, "per": "hour"}]}
        )
    if "quota" in features:
        yield resource("Quota", "once", {**_selector(setup.chain[-1]), "amount": 1, **once})
    if "compression" in features:
        rule = {"compression": {"algorithms": ["gzip"], "minLength": 1}}
        yield resource("HeaderPolicy", "compression", {**_selector(role), "rules": [rule]})
    filters = {name: script(name, code) for name, code in LUA.items()}
    filters["buffer"] = {"name": "buffer", "typed_config": typed("buffer.v3.Buffer", max_request_bytes=2**22)}
    for name, value in filters.items():
        if name in features:
            patches = [patch("HTTP_FILTER", "INSERT_FIRST", value, CONTEXTS[role])]
            spec = {"workloadSelector": {"labels": {"app": role}}, "configPatches": patches}
            yield resource("EnvoyFilter", name.replace("_", "-"), spec)


def _denial(setup: Setup) -> Iterator[str]:
    match setup.denial:
        case "authorization":
            spec = {**_selector(setup.chain[-1]), "action": "DENY", "rules": [{}]}
            yield resource("AuthorizationPolicy", "deny", spec)
        case "strict":
            yield resource("PeerAuthentication", "strict", {"mtls": {"mode": "STRICT"}})
        case "labels":
            yield resource("handler", "deny", {"compiledAdapter": "denier", "params": {"status": {"code": 7}}})
            yield resource("instance", "nothing", {"compiledTemplate": "checknothing"})
            actions = [{"handler": "deny", "instances": ["nothing"]}]
            yield resource("rule", "deny", {"match": 'source.labels["version"] == "v1"', "actions": actions})
