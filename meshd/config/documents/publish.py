"""Translates published hosts, as in ``--publish example.com/api=:4000``, to ordinary resources. Pure.

The results are plain data in the form of the YAML files, so that users can print them and continue with files.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final

import attrs

from meshd.config.model.hosts import is_ip, is_wildcard
from meshd.config.validation.fields import check_fqdn, check_uri_path, check_wildcard_host, is_partial_wildcard
from meshd.config.yaml.writer import to_yaml
from meshd.errors import ConfigError

Resource = dict[str, Any]

API_VERSION: Final = "networking.istio.io/v1"
REDIRECT_WWW_LABEL: Final = "meshd.dev/redirect-www"
"""On a container, the same as ``--redirect-www``."""
INGRESS_SELECTOR: Final[Mapping[str, str]] = {"istio": "ingressgateway"}
HTTP_PORT: Final = 80
HTTPS_PORT: Final = 443
LOCAL_HOST: Final = "127.0.0.1"
PRIVATE_DOMAINS: Final = frozenset(
    {
        "alt",
        "arpa",
        "corp",
        "example",
        "home",
        "internal",
        "invalid",
        "lan",
        "local",
        "localdomain",
        "localhost",
        "test",
    }
)
"""Top-level domains that are not in the public DNS: RFC 6761, 6762 (appendix G), 8375 and 9476."""
MAX_PLAIN_NAME_LENGTH: Final = 180
"""A longer host gets a hash as its name. With prefix and suffix, a name must stay below 253 characters."""
_PLAIN_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9.-]*[a-z0-9])?")


@attrs.frozen
class Site:
    """A host at a gateway, or one path of it with all paths below."""

    host: str
    path: str = ""
    """Without a slash at the end; "" for the whole host."""
    https: bool | None = None
    """None if the text had no scheme. The caller then decides; the resources use plain HTTP for None."""


@attrs.frozen
class Destination:
    """The receiver of a site's requests: a service of the mesh, or the address of a server."""

    host: str
    port: int


def parse_site(text: str) -> Site:
    """Parse ``[http://|https://]HOST[/PATH]``.

    Raises:
        ConfigError: the text has another form.
    """
    scheme, _, authority = text.strip().rpartition("://")
    if scheme.lower() not in {"", "http", "https"}:
        raise ConfigError(f"{text!r} must begin with the host, or with http:// or https://")
    host, slash, path = authority.partition("/")
    host = _to_ascii(host)
    if re.fullmatch(r"[^:]*:[0-9]+", host):
        raise ConfigError(f"{text!r} has a port: write only the host, and change the ports of the gateway with --port")
    # Other proxies write "/api/*" for the same paths.
    path = (slash + path).removesuffix("/*").rstrip("/")
    if "*" in path or "?" in path:
        raise ConfigError(f"{text!r} has a pattern or a query: write a path such as /api, which includes all below it")
    problems = [*check_uri_path(path or "/", ()), *(() if is_ip(host) else check_wildcard_host(host, ()))]
    if is_partial_wildcard(host):
        raise ConfigError(f"{host!r} is not valid: * must replace whole parts of a name, as in *.example.com")
    if problems:
        raise ConfigError(problems[0].message)
    return Site(host, path, scheme.lower() == "https" if scheme else None)


def parse_server(text: str) -> Destination:
    """Parse ``[http://][HOST]:PORT`` or ``PORT``. Without a host, the server is on this machine.

    Raises:
        ConfigError: the text has another form.
    """
    match = re.fullmatch(r"(?:http://)?(?:(?:\[(.+)\]|([^:/]*)):)?([0-9]{1,5})/?", text.strip().lower())
    if match is None or not 0 < int(match[3]) < 65536:
        raise ConfigError(f"{text!r} is not the address of an HTTP server: expected [HOST]:PORT, as in :3000")
    host = _to_ascii(match[1] or match[2] or LOCAL_HOST)
    if not is_ip(host) and (problem := next(check_fqdn(host, ()), None)):
        raise ConfigError(problem.message)
    return Destination(host, int(match[3]))


def annotated_routes(annotation: str) -> dict[Site, Destination]:
    """The sites in the ``PUBLISHED_ANNOTATION`` of a VirtualService; {} if it is invalid."""
    pairs = (each.rpartition("=") for each in annotation.split())
    try:
        return {parse_site(site): parse_server(server) for site, _, server in pairs}
    except ConfigError:
        return {}


def _to_ascii(host: str) -> str:
    """The name as clients send it."""
    host = host.lower().removesuffix(".")
    if not host.isascii():
        # Python implements only IDNA 2003, which gives another domain than browsers do for names with "ß".
        raise ConfigError(f"{host!r} is an international name: write its ASCII form, which begins with xn--")
    return host


def is_full_name(host: str) -> bool:
    """Whether a host is one DNS name with a dot. ``--acme`` gets certificates only for such hosts."""
    return "." in host and not (is_wildcard(host) or is_ip(host))


def is_public_name(host: str) -> bool:
    """Whether a public authority such as Let's Encrypt can verify this host without access to its DNS zone."""
    return is_full_name(host) and host.rpartition(".")[2] not in PRIVATE_DOMAINS


def wants_https(site: Site, *, has_acme: bool) -> bool:
    """Whether a site of a mesh has HTTPS. Without a scheme, it has if it can get a certificate."""
    return has_acme and is_public_name(site.host) if site.https is None else site.https


def www_alias(host: str) -> str:
    """The host with ``www.``, or without it if it begins so; "" if there is no such name."""
    alias = host.removeprefix("www.") if host.startswith("www.") else f"www.{host}"
    if is_full_name(host) and is_full_name(alias) and not any(check_fqdn(alias, ())):
        return alias
    return ""


def route_host(site: Site) -> str:
    """The host of the site's VirtualService."""
    return "*" if _is_short_name(site.host) else site.host


def route_resources(
    routes: Mapping[Site, Destination | HTTPStatus],
    *,
    name: str = "published",
    namespace: str = "",
    selector: Mapping[str, str] = INGRESS_SELECTOR,
    redirect: bool = False,
    shares_gateway: bool = True,
    www_hosts: Collection[str] = (),
) -> list[Resource]:
    """A Gateway for all exact hosts, and a VirtualService for each one. The HTTPS server needs ``--acme``.

    Args:
        routes: The service of the mesh for each site, or the status of a fixed response.
        name: The name of the Gateway, and the prefix of the other names.
        namespace: The namespace of the resources; "" to name none.
        selector: The labels of the gateway.
        redirect: Add a server that redirects HTTP to HTTPS. A gateway with its own ``--acme`` does this by itself.
        shares_gateway: False gives each host a Gateway of its own.
        www_hosts: The hosts to which their ``www_alias`` redirects, unless it has routes itself.

    Raises:
        ConfigError: a host is published both with and without HTTPS.
    """
    by_host: dict[str, list[Site]] = {}
    for site in sorted(routes, key=lambda site: (site.host == "*", site.host, -len(site.path), site.path)):
        by_host.setdefault(route_host(site), []).append(site)
    for host, sites in by_host.items():
        if len({bool(site.https) for site in sites}) > 1:
            raise ConfigError(f"{host} is published with HTTP and with HTTPS: use one scheme for all its paths")
    # The routes of a wildcard apply to all hosts of its Gateway that it matches, so each wildcard has its own Gateway.
    gateways: dict[str, dict[str, bool]] = {}
    virtual_services = []
    for host, sites in by_host.items():
        resource_name = f"{name}-{_name_part(host)}"
        gateway = name if shares_gateway and not is_wildcard(host) else f"{name}-{_dotless_name_part(host)}"
        gateways.setdefault(gateway, {})[host] = bool(sites[0].https)
        spec = {"hosts": [host], "gateways": [gateway], "http": [_rule(site, routes[site]) for site in sites]}
        virtual_services.append(_resource("VirtualService", resource_name, namespace, spec))
        if host in www_hosts and (alias := www_alias(host)) and alias not in by_host:
            gateways[gateway][alias] = gateways[gateway][host]
            # The alias has no password, so it must not share a VirtualService with the routes of the host.
            rule = {"redirect": {"authority": host, "redirectCode": HTTPStatus.PERMANENT_REDIRECT.value}}
            spec = {"hosts": [alias], "gateways": [gateway], "http": [rule]}
            virtual_services.append(
                _resource("VirtualService", f"{name}-to-{_dotless_name_part(host)}", namespace, spec)
            )
    specs = {
        gateway: {"selector": dict(selector), "servers": _servers(hosts, redirect=redirect)}
        for gateway, hosts in gateways.items()
    }
    return [*(_resource("Gateway", gateway, namespace, spec) for gateway, spec in specs.items()), *virtual_services]


def server_resources(
    published: Iterable[tuple[Site, Destination]],
    selector: Mapping[str, str] = INGRESS_SELECTOR,
    *,
    redirect_www: bool = False,
) -> list[Resource]:
    """The resources for servers outside a mesh. Several servers of one site share its requests.

    Raises:
        ConfigError: as ``route_resources``.
    """
    servers: dict[Site, dict[Destination, None]] = {}
    for site, server in published:
        servers.setdefault(site, {})[server] = None
    entries = {site: _service_entry(tuple(each)) for site, each in servers.items()}
    routes = {site: Destination(entry["spec"]["hosts"][0], HTTP_PORT) for site, entry in entries.items()}
    unique = {entry["metadata"]["name"]: entry for entry in entries.values()}
    # A plain wildcard would get the requests of the automatic redirect. Without plain sites, port 80 stays optional.
    redirect = not all(site.https for site in routes)
    www_hosts = {site.host for site in routes if redirect_www}
    return [*route_resources(routes, selector=selector, redirect=redirect, www_hosts=www_hosts), *unique.values()]


def resources_text(resources: Iterable[Resource]) -> str:
    """The resources as one YAML file."""
    return "---\n".join(map(to_yaml, resources))


def _resource(kind: str, name: str, namespace: str, spec: Mapping[str, Any]) -> Resource:
    metadata = {"name": name, "namespace": namespace} if namespace else {"name": name}
    return {"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec}


def _servers(has_https: Mapping[str, bool], *, redirect: bool) -> list[dict[str, Any]]:
    https_hosts = [host for host, https in has_https.items() if https]
    servers = [
        _server(HTTP_PORT, "http", [host for host, https in has_https.items() if not https]),
        _server(HTTP_PORT, "http-redirect", https_hosts if redirect else []) | {"tls": {"httpsRedirect": True}},
        _server(HTTPS_PORT, "https", https_hosts) | {"tls": {"mode": "SIMPLE"}},
    ]
    return [server for server in servers if server["hosts"]]


def _server(port: int, name: str, hosts: Sequence[str]) -> dict[str, Any]:
    protocol = "HTTPS" if port == HTTPS_PORT else "HTTP"
    return {"port": {"number": port, "name": name, "protocol": protocol}, "hosts": list(hosts)}


def _rule(site: Site, destination: Destination | HTTPStatus) -> dict[str, Any]:
    route: dict[str, Any] = (
        {"route": [{"destination": {"host": destination.host, "port": {"number": destination.port}}}]}
        if isinstance(destination, Destination)
        else {"directResponse": {"status": destination.value}}
    )
    # The prefix "/api" alone would also match "/apiary".
    matches = [{"uri": {"exact": site.path}}, {"uri": {"prefix": f"{site.path}/"}}] if site.path else []
    if _is_short_name(site.host):
        matches = [{"authority": {"regex": f"(?i){site.host}(:[0-9]+)?"}, **match} for match in matches or [{}]]
    return {"match": matches, **route} if matches else route


def _is_short_name(host: str) -> bool:
    """Whether a host such as ``localhost`` needs a rule below ``*``, because ``hosts`` would read it as a service."""
    return "." not in host and not (is_wildcard(host) or is_ip(host))


def _service_entry(servers: Sequence[Destination]) -> Resource:
    first = servers[0]
    name = f"port-{first.port}"
    if len(servers) > 1:
        name += "." + _short_hash(" ".join(f"{server.host}:{server.port}" for server in servers))
    elif first.host != LOCAL_HOST:
        name += "." + _name_part(first.host)
    spec = {
        "hosts": [f"{name}.internal"],
        "location": "MESH_INTERNAL",
        "resolution": "STATIC" if all(is_ip(server.host) for server in servers) else "DNS",
        "ports": [{"number": HTTP_PORT, "name": "http", "protocol": "HTTP"}],
        "endpoints": [{"address": server.host, "ports": {"http": server.port}} for server in servers],
    }
    return _resource("ServiceEntry", name, "", spec)


def _name_part(host: str) -> str:
    """The host itself if it can be a part of a name, and otherwise its hash."""
    return host if _PLAIN_NAME.fullmatch(host) and len(host) <= MAX_PLAIN_NAME_LENGTH else _short_hash(host)


def _dotless_name_part(host: str) -> str:
    """A Gateway's name has no dots, and at most 63 characters. The hash tells a.b.com from a-b.com."""
    readable = f"{host[:40].replace('.', '-')}-" if _PLAIN_NAME.fullmatch(host) else ""
    return readable + _short_hash(host)


def _short_hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]
