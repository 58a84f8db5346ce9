"""Generates small gateway configurations with the usual mistakes.

Each route has one rule and a service of its own, so the service that a request reaches identifies the route.
"""

from __future__ import annotations

import json
from random import Random
from typing import Any

import attrs

from tests.support.builders.resources import manifest
from tests.support.builders.tls import issue
from tests.support.findings import Member, gateway, sidecar

Manifest = dict[str, Any]

GATEWAY_API = "gateway.networking.k8s.io/v1"
CLIENT_HOSTS = ("a.test", "b.test", "c.test", "d.example")
"""Each pattern of ``HOSTS`` has a host here that no more specific pattern takes."""
HOSTS = ("a.test", "a.test", "a.test", "b.test", "*.test", "*")
PORTS = (80, 443, 9000)
APP_PORT = 8080
IDENTITY = issue(None, dns=["*.test"])
TERMINATES = {"mode": "SIMPLE", "credentialName": "site"}
SERVERS = {
    "http": ("HTTP", None),
    "redirect": ("HTTP", {"httpsRedirect": True}),
    "https": ("HTTPS", TERMINATES),
    "https with redirect": ("HTTPS", TERMINATES | {"httpsRedirect": True}),
    "passthrough": ("TLS", {"mode": "PASSTHROUGH"}),
    "tls": ("TLS", TERMINATES),
    "tcp": ("TCP", None),
}
LISTENERS = {
    "http": ("HTTP", None),
    "https": ("HTTPS", {"certificateRefs": [{"name": "site"}]}),
    "passthrough": ("TLS", {"mode": "Passthrough"}),
    "tcp": ("TCP", None),
}
USUAL_PORTS = {
    "http": 80,
    "redirect": 80,
    "https": 443,
    "https with redirect": 443,
    "passthrough": 443,
    "tls": 9000,
    "tcp": 9000,
}
RULE_TYPES = {
    "http": "http",
    "redirect": "http",
    "https": "http",
    "https with redirect": "http",
    "passthrough": "tls",
    "tls": "tcp",
    "tcp": "tcp",
}
ROUTE_KINDS = {"http": "HTTPRoute", "tls": "TLSRoute", "tcp": "TCPRoute"}


@attrs.define
class Site:
    """The route ``rN`` leads to the service ``sN``, and has the path ``/rN`` or none."""

    gateways: list[Manifest] = attrs.field(factory=list)
    routes: list[Manifest] = attrs.field(factory=list)
    others: list[Manifest] = attrs.field(factory=list)
    members: list[Member] = attrs.field(factory=list)

    @property
    def text(self) -> str:
        data = {"tls.crt": IDENTITY.chain_pem, "tls.key": IDENTITY.key_pem}
        secrets = [
            manifest("Secret", "site", namespace=each) | {"stringData": data} for each in ("default", "istio-system")
        ]
        return "\n---\n".join(map(json.dumps, (*self.gateways, *self.routes, *self.others, *secrets)))

    def __str__(self) -> str:
        return "\n".join(f"{name_of(each)} {json.dumps(each['spec'])}" for each in (*self.gateways, *self.routes))


def name_of(resource: Manifest) -> str:
    return f"{resource['kind']} {resource['metadata'].get('namespace', 'default')}/{resource['metadata']['name']}"


def generate(seed: int) -> Site:
    rng, site = Random(seed), Site(members=[gateway()])
    count = rng.choice((1, 1, 2, 3))
    for number in range(count):
        _add_service(rng, site, number)
    (_add_istio, _add_gateway_api, _add_istio, _add_ingresses)[seed % 4](rng, site, count)
    return site


def _mostly(rng: Random, usual: Any, *others: Any) -> Any:
    return usual if rng.random() < 0.85 else rng.choice(others)


def _add_service(rng: Random, site: Site, number: int) -> None:
    name, ports = f"s{number}", rng.choice(((), (), (APP_PORT,), (APP_PORT, 80)))
    if not ports:
        site.members.append(sidecar(name, APP_PORT))
        return
    listed = [{"name": f"port-{each}", "port": each, "targetPort": APP_PORT} for each in ports]
    site.others.append(manifest("Service", name, {"selector": {"app": name}, "ports": listed}))
    site.others.append(manifest("WorkloadEntry", name, {"address": f"10.250.1.{number}", "labels": {"app": name}}))


def _kinds(rng: Random, table: dict[str, Any]) -> list[str]:
    return rng.choices(("http", "https", *table), k=rng.choice((1, 2, 2, 3)))


def server(kind: str, name: str, port: int, host: str) -> Manifest:
    protocol, tls = SERVERS[kind]
    return {"port": {"number": port, "name": name, "protocol": protocol}, "hosts": [host]} | _given(tls=tls)


def _given(**fields: Any) -> Manifest:
    return {name: value for name, value in fields.items() if value is not None}


def _add_istio(rng: Random, site: Site, count: int) -> None:
    bindings = []
    for name in ("g0", "g1")[: rng.choice((1, 1, 2))]:
        servers = []
        for index, kind in enumerate(_kinds(rng, SERVERS)):
            host, port = rng.choice(HOSTS), _mostly(rng, USUAL_PORTS[kind], *PORTS)
            servers.append(server(kind, f"p{index}", port, _mostly(rng, "", "./", "other/") + host))
            bindings.append((name, RULE_TYPES[kind], host, port))
        site.gateways.append(manifest("Gateway", name, {"selector": {"istio": "ingressgateway"}, "servers": servers}))
    for number in range(count):
        name, rule_type, host, port = rng.choice(bindings)
        rule_type, host = _mostly(rng, rule_type, *ROUTE_KINDS), _mostly(rng, host, *HOSTS)
        match = _given(
            port=rng.choice((None, None, None, _mostly(rng, port, *PORTS))),
            uri=_mostly(rng, {"prefix": f"/r{number}"}, None) if rule_type == "http" else None,
            sniHosts=[_mostly(rng, host, "a.test" if "*" in host else host)] if rule_type == "tls" else None,
        )
        destination = _given(
            host=_mostly(rng, f"s{number}", f"s{number}", "lost"),
            port=rng.choice((None, _mostly(rng, {"number": APP_PORT}, {"number": 81}))),
        )
        rule = _given(match=[match] if match else None, route=[{"destination": destination}])
        spec = {"hosts": [host], "gateways": [_mostly(rng, name, name, "g0", "lost")], rule_type: [rule]}
        if host != "*" and rng.random() < 0.25:
            spec["hosts"].append(f"s{number}")
            spec["gateways"].append("mesh")
        site.routes.append(
            manifest("VirtualService", f"r{number}", spec | _given(exportTo=_mostly(rng, None, ["*"], ["."])))
        )


def _add_gateway_api(rng: Random, site: Site, count: int) -> None:
    listeners, kinds = [], _kinds(rng, LISTENERS)
    for index, kind in enumerate(kinds):
        protocol, tls = LISTENERS[kind]
        host = None if kind == "tcp" else rng.choice(HOSTS).removeprefix("*") and rng.choice(HOSTS[:-1])
        listener = {"name": f"l{index}", "port": _mostly(rng, USUAL_PORTS[kind], *PORTS), "protocol": protocol}
        elsewhere = {"namespaces": {"from": "Selector", "selector": {"matchLabels": {"team": "other"}}}}
        listeners.append(
            listener | _given(hostname=host or None, tls=tls, allowedRoutes=_mostly(rng, None, None, elsewhere))
        )
    site.gateways.append(
        manifest("Gateway", "g0", {"gatewayClassName": "istio", "listeners": listeners}, api=GATEWAY_API)
    )
    for number in range(count):
        index = rng.randrange(len(listeners))
        rule_type = _mostly(rng, RULE_TYPES[kinds[index]], *ROUTE_KINDS)
        parent = _given(
            name=_mostly(rng, "g0", "g0", "lost"),
            sectionName=rng.choice((None, _mostly(rng, f"l{index}", "l0", "lost"))),
            port=_mostly(rng, None, *PORTS),
        )
        backend = {
            "name": _mostly(rng, f"s{number}", f"s{number}", "lost"),
            "port": _mostly(rng, APP_PORT, APP_PORT, 81),
        }
        matches = _mostly(rng, [{"path": {"value": f"/r{number}"}}], None) if rule_type == "http" else None
        hosts = [_mostly(rng, listeners[index].get("hostname", "a.test"), *HOSTS[:-1])]
        hostnames = {"http": rng.choice((None, hosts)), "tls": hosts, "tcp": None}[rule_type]
        spec = _given(parentRefs=[parent], hostnames=hostnames, rules=[_given(matches=matches, backendRefs=[backend])])
        site.routes.append(manifest(ROUTE_KINDS[rule_type], f"r{number}", spec, api=GATEWAY_API))


def _add_ingresses(rng: Random, site: Site, count: int) -> None:
    site.others.append(manifest("IngressClass", "istio", {"controller": "istio.io/ingress-controller"}))
    for number in range(count):
        host = rng.choice(HOSTS).removeprefix("*") and rng.choice(HOSTS[:-1])
        port = _mostly(rng, {"number": APP_PORT}, {"number": 81}, {"name": "lost"}, {"name": f"port-{APP_PORT}"})
        backend = {"service": {"name": _mostly(rng, f"s{number}", f"s{number}", "lost"), "port": port}}
        path = {"path": _mostly(rng, f"/r{number}", "/"), "pathType": "Prefix", "backend": backend}
        tls = [_given(hosts=[host] if host else None, secretName="site")] if rng.random() < 0.4 else None
        rules = [_given(host=host or None, http={"paths": [path]})]
        spec = _given(ingressClassName=_mostly(rng, "istio", "istio", "lost"), tls=tls, rules=rules)
        site.routes.append(manifest("Ingress", f"r{number}", spec))
