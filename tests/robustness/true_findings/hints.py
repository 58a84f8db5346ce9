"""Changes a generated site as a user would who follows the hint of a finding."""

from __future__ import annotations

import copy
import json
import re

from meshd.config.model.findings import Finding
from tests.robustness.true_findings.sites import (
    APP_PORT,
    LISTENERS,
    ROUTE_KINDS,
    Manifest,
    Site,
    name_of,
    server,
)


def follow_hint(site: Site, finding: Finding) -> None:
    resource = next(each for each in (*site.gateways, *site.routes) if name_of(each) == finding.resource)
    follow = {"Gateway": _in_gateway, "VirtualService": _in_virtual_service, "Ingress": _in_ingress}
    follow.get(resource["kind"], _in_route)(site, resource, finding)


def _servers(gateway: Manifest) -> list[Manifest]:
    return gateway["spec"].get("servers") or gateway["spec"]["listeners"]


def _free_port(site: Site) -> int:
    return next(port for port in range(9001, 9999) if str(port) not in str(site))


def _move(entry: Manifest, port: int) -> None:
    entry["port"] = port if isinstance(entry["port"], int) else entry["port"] | {"number": port}


def _in_gateway(site: Site, gateway: Manifest, finding: Finding) -> None:
    """All these hints offer another port."""
    assert finding.code in {"IST0145", "MD0064", "MD0236"}, finding
    line = json.dumps(gateway)
    *_, entry = (each for each in _servers(gateway) if line.index(json.dumps(each)) < finding.origin.column)
    _move(entry, _free_port(site))


def _give_own_port(site: Site, route: Manifest, entry: Manifest) -> str:
    """Add a Gateway that has only this server, at a new port. Returns its name."""
    gateway, entry = copy.deepcopy(site.gateways[0]), copy.deepcopy(entry)
    _move(entry, _free_port(site))
    gateway["metadata"]["name"] = name = f"of-{route['metadata']['name']}-{len(site.gateways)}"
    _servers(gateway)[:] = [entry]
    site.gateways.append(gateway)
    return name


def _in_virtual_service(site: Site, route: Manifest, finding: Finding) -> None:
    spec, message, name = route["spec"], finding.message, route["metadata"]["name"]
    [rule_type] = spec.keys() & ROUTE_KINDS
    [rule], host = spec[rule_type], spec["hosts"][0]
    destination, [match] = rule["route"][0]["destination"], rule.get("match", [{}])
    gateway = next((each for each in site.gateways if each["metadata"]["name"] == spec["gateways"][0]), None)
    own_server = server(
        {"http": "http", "tls": "passthrough", "tcp": "tcp"}[rule_type], f"n{_free_port(site)}", _free_port(site), host
    )
    if "no service has the host" in message:
        destination["host"] = name.replace("r", "s")
    elif "set destination.port.number" in message or "has no port" in message:
        destination["port"] = {"number": APP_PORT}
    elif gateway is None:
        spec["gateways"][0] = "g0"
    elif "add that namespace to exportTo" in message:
        spec["exportTo"].append(re.findall(r"its proxies run in (\S+),", message)[0])
    elif port := re.search(r"use port (\d+)", message):
        match["port"] = int(port[1])
    elif "add a server with protocol HTTPS" in message:
        _servers(gateway).append(server("https", own_server["port"]["name"], own_server["port"]["number"], host))
    elif finding.code == "MD0044" and rule_type == "http":
        rule["match"] = [match | {"uri": {"prefix": f"/{name}"}}]
    elif "use another port" in message:
        match.pop("port", None)
        spec["gateways"][0] = _give_own_port(site, route, own_server)
    else:
        # The hints ask for a server with this host and protocol.
        assert finding.code in {"IST0132", "MD0043"} or "no server for its hosts uses" in message, finding
        _servers(gateway).append(own_server)


def _in_route(site: Site, route: Manifest, finding: Finding) -> None:
    spec, message, name = route["spec"], finding.message, route["metadata"]["name"]
    [parent], [rule] = spec["parentRefs"], spec["rules"]
    protocol, tls = LISTENERS[{"HTTPRoute": "http", "TLSRoute": "passthrough", "TCPRoute": "tcp"}[route["kind"]]]
    own_listener = {"name": f"n{_free_port(site)}", "port": _free_port(site), "protocol": protocol} | (
        {"tls": tls} if tls else {}
    )
    if finding.code == "MD0063":
        rule["backendRefs"] = [{"name": name.replace("r", "s"), "port": APP_PORT}]
    elif finding.code == "MD0044" and route["kind"] == "HTTPRoute":
        rule["matches"] = [{"path": {"value": f"/{name}"}}]
    elif finding.code == "MD0044":
        spec["parentRefs"] = [{"name": _give_own_port(site, route, own_listener)}]
    elif "there is no Gateway" in message:
        parent["name"] = "g0"
    elif "accepts routes of the namespace" in message:
        for listener in _servers(site.gateways[0]):
            listener.pop("allowedRoutes", None)
    else:
        assert finding.code == "MD0062", finding
        _servers(site.gateways[0]).append(own_listener)
        spec["parentRefs"] = [{"name": "g0", "sectionName": own_listener["name"]}]


def _in_ingress(_site: Site, ingress: Manifest, finding: Finding) -> None:
    name, [path] = ingress["metadata"]["name"], ingress["spec"]["rules"][0]["http"]["paths"]
    if finding.code == "MD0071":
        ingress["spec"]["ingressClassName"] = re.findall(r"use (\S+)$", finding.message)[0]
    elif finding.code == "MD0044":
        path["path"] = f"/{name}"
    else:
        assert finding.code == "MD0063", finding
        path["backend"]["service"] = {"name": name.replace("r", "s"), "port": {"number": APP_PORT}}
