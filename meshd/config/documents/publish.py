"""Translates published hosts, as in ``--publish example.com/api=:4000``, to ordinary resources. Pure.

The results are plain data in the form of the YAML files, so that users can print them and continue with files.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final

import attrs

from meshd.certs.local.names import LOCAL_DOMAINS, LOCALHOST, is_local_name
from meshd.config.model.hosts import is_ip, is_wildcard
from meshd.config.validation.fields import check_fqdn, check_uri_path, check_wildcard_host, is_partial_wildcard
from meshd.config.yaml.annotations import REDIRECT_CODE_ANNOTATION
from meshd.errors import ConfigError
from meshd.grouping import grouped

Resource = dict[str, Any]

API_VERSION: Final = "networking.istio.io/v1"
REDIRECT_WWW_LABEL: Final = "meshd.dev/redirect-www"
"""On a container, the same as ``--redirect-www``."""
INGRESS_SELECTOR: Final[Mapping[str, str]] = {"istio": "ingressgateway"}
HTTP_PORT: Final = 80
HTTPS_PORT: Final = 443
LOCAL_HOST: Final = "127.0.0.1"
PRIVATE_DOMAINS: Final = frozenset(domain.rpartition(".")[2] for domain in LOCAL_DOMAINS)
"""The top-level domains without public sites."""
MAX_PLAIN_NAME_LENGTH: Final = 180
"""A longer host gets a hash as its name. With prefix and suffix, a name must stay below 253 characters."""
_PLAIN_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9.-]*[a-z0-9])?")
_AUTHORITY_PATTERN: Final = ("(?i)", "(:[0-9]+)?")
"""What a rule's regular expression has before and after its host."""


@attrs.frozen
class CertificateFiles:
    """The paths of a certificate and its key on the machine of a gateway."""

    certificate: str
    key: str
    secret: str = ""
    """The name of a Secret with their content, in place of the paths."""

    @property
    def tls(self) -> dict[str, str]:
        """The fields of a server that name it."""
        if self.secret:
            return {"credentialName": self.secret}
        return {"serverCertificate": self.certificate, "privateKey": self.key}


@attrs.frozen
class Server:
    """Where a gateway accepts the requests for a host."""

    port: int = 0
    """The port in its Gateway; 0 for that of the scheme."""
    gateway: str = ""
    """``NAMESPACE/NAME`` of a user's Gateway that accepts all hosts at this port. The host then gets no Gateway."""
    files: CertificateFiles | None = None
    """None for an automatic certificate."""


@attrs.frozen
class Rewrite:
    """How a gateway changes the requests of a site."""

    strip_prefix: bool = False
    host: str = ""
    """The Host header for the application; "" keeps that of the client."""


@attrs.frozen
class Site:
    """A host at a gateway, or one path of it with all paths below."""

    host: str
    path: str = ""
    """Without a slash at the end; "" for the whole host."""
    https: bool | None = None
    """None if the text had no scheme. The caller then decides; the resources use plain HTTP for None."""
    server: Server = Server()
    """The same for all paths of a host."""
    rewrite: Rewrite = Rewrite()

    @property
    def port(self) -> int:
        """Its port in the Gateway."""
        return self.server.port or (HTTPS_PORT if self.https else HTTP_PORT)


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


def parse_host_header(text: str) -> str:
    """Parse ``HOST[:PORT]``.

    Raises:
        ConfigError: the text has another form.
    """
    if not re.fullmatch(r"(?:[A-Za-z0-9_.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])(?::[0-9]{1,5})?", text):
        raise ConfigError(f"{text!r} is not a value of the Host header: expected HOST[:PORT], as in localhost:5173")
    return text


def site_url(site: Site, listen_ports: Mapping[int, int]) -> str:
    """The URL of a site. ``listen_ports``: the real ports of its gateway, by the ports of Gateways."""
    scheme, usual_port = ("https", HTTPS_PORT) if site.https else ("http", HTTP_PORT)
    port = listen_ports.get(site.port) or site.port
    authority = f"[{site.host}]" if ":" in site.host else site.host
    if port != usual_port:
        authority += f":{port}"
    return f"{scheme}://{authority}{site.path or '/'}"


def rule_sites(spec: Mapping[str, Any]) -> Iterator[tuple[Site, Destination | None]]:
    """The host, path and rewrite of each rule in a generated VirtualService, with its destination if it has one."""
    for rule in spec.get("http") or ():
        match = (rule.get("match") or [{}])[0]
        host = (spec.get("hosts") or ["*"])[0]
        if pattern := (match.get("authority") or {}).get("regex"):
            host = pattern_host(pattern)
        rewrite = rule.get("rewrite") or {}
        path = (match.get("uri") or {}).get("exact", "")
        site = Site(host, path, rewrite=Rewrite(bool(rewrite.get("uri")), rewrite.get("authority", "")))
        destination = None
        for target in (each["destination"] for each in rule.get("route") or ()):
            destination = Destination(target["host"], (target.get("port") or {}).get("number", 0))
        yield site, destination


def pattern_host(pattern: str) -> str:
    """The host in the condition of a generated rule."""
    return pattern.removeprefix(_AUTHORITY_PATTERN[0]).removesuffix(_AUTHORITY_PATTERN[1]).replace("\\", "")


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


def https_problem(site: Site) -> str:
    """Why a gateway cannot select a certificate for a host, or the local CA cannot issue one; "" if it can."""
    if is_ip(site.host):
        hint = "add --cert FILE, publish localhost or a name with a dot, or write http://"
        return "" if site.server.files else f"meshd issues no certificate for the address {site.host}: {hint}"
    if site.host != LOCALHOST and "." not in site.host:
        return "only localhost or a DNS name with a dot can get a certificate: write http://"
    domain = site.host.removeprefix("*.")
    if site.server.files is None and domain in LOCAL_DOMAINS and not is_local_name(site.host):
        return (
            f"clients accept no certificate for {site.host}: publish each host, or a wildcard such as *.shop.{domain}"
        )
    return ""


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
    """A Gateway for all exact hosts, and a VirtualService for each one. HTTPS servers without files get automatic certificates.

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
    for sites in by_host.values():
        if len({bool(site.https) for site in sites}) > 1:
            names = " and ".join(dict.fromkeys(site.host for site in sites))
            raise ConfigError(f"{names} would have both HTTP and HTTPS: use one scheme for all paths")
    gateways: dict[str, dict[str, Site]] = {}
    virtual_services = []
    for host, sites in by_host.items():
        first = sites[0]
        # The routes of a wildcard apply to all hosts of its Gateway that it matches, so each wildcard has its own.
        gateway = name if shares_gateway and not is_wildcard(host) else f"{name}-{_dotless_name_part(host)}"
        # With TLS, the server name selects the certificate.
        served = {site.host: site for site in sites} if first.https else {host: first}
        gateway = first.server.gateway or gateway
        spec = _route_spec(host, gateway, sites, routes)
        virtual_services.append(_resource("VirtualService", f"{name}-{_name_part(host)}", namespace, spec))
        if host in www_hosts and (alias := www_alias(host)) and alias not in by_host:
            served[alias] = first
            # The alias has no password, so it must not share a VirtualService with the routes of the host.
            spec = {"hosts": [alias], "gateways": [gateway], "http": [_redirect_rule(first)]}
            redirect_name = f"{name}-to-{_dotless_name_part(host)}"
            virtual_services.append(_resource("VirtualService", redirect_name, namespace, spec))
        if not first.server.gateway:
            gateways.setdefault(gateway, {}).update(served)
    own_gateways = (
        _gateway(gateway, namespace, selector, _servers(hosts, redirect=redirect))
        for gateway, hosts in gateways.items()
    )
    return [*own_gateways, *virtual_services]


def server_resources(
    published: Iterable[tuple[Site, Destination]],
    selector: Mapping[str, str] = INGRESS_SELECTOR,
    *,
    redirect_www: bool = False,
    may_redirect: bool = True,
) -> list[Resource]:
    """The resources for servers outside a mesh. Several servers of one site share its requests.

    Without ``may_redirect``, a certificate from files does not cause a server at port 80.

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
    # Only automatic certificates come with that redirect.
    redirect = any(not site.https or (may_redirect and site.server.files) for site in routes)
    www_hosts = {site.host for site in routes if redirect_www}
    return [*route_resources(routes, selector=selector, redirect=redirect, www_hosts=www_hosts), *unique.values()]


def resources_text(resources: Iterable[Resource]) -> str:
    """The resources as one YAML file."""
    # The node agent in Docker only parses sites, and needs no YAML.
    from meshd.config.yaml.writer import to_yaml

    return "---\n".join(map(to_yaml, resources))


def _resource(kind: str, name: str, namespace: str, spec: Mapping[str, Any]) -> Resource:
    metadata = {"name": name, "namespace": namespace} if namespace else {"name": name}
    return {"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec}


def _gateway(name: str, namespace: str, selector: Mapping[str, str], servers: list[dict[str, Any]]) -> Resource:
    gateway = _resource("Gateway", name, namespace, {"selector": dict(selector), "servers": servers})
    annotations = {}
    if any("httpsRedirect" in server.get("tls", ()) for server in servers):
        annotations[REDIRECT_CODE_ANNOTATION] = str(HTTPStatus.PERMANENT_REDIRECT.value)
    if any({"serverCertificate", "credentialName"} & set(server.get("tls", ())) for server in servers):
        # Sites may share a certificate: a browser that reuses the connection of another one gets 421, and retries.
        annotations["galley.istio.io/analyze-suppress"] = "IST0138"
    if annotations:
        gateway["metadata"]["annotations"] = annotations
    return gateway


def _servers(sites: Mapping[str, Site], *, redirect: bool) -> list[dict[str, Any]]:
    """The servers of a Gateway, from one site of each host. The hosts of a Gateway have one port for each scheme."""
    plain = {host: site for host, site in sites.items() if not site.https}
    secure = {host: site for host, site in sites.items() if site.https}
    servers = [_server("http", plain)] if plain else []
    if redirect and (hosts := [host for host, site in secure.items() if not site.server.port]):
        port = {"number": HTTP_PORT, "name": "http-redirect", "protocol": "HTTP"}
        servers.append({"port": port, "hosts": hosts, "tls": {"httpsRedirect": True}})
    by_files = grouped((site.server.files, (host, site)) for host, site in secure.items())
    for number, (files, group) in enumerate(by_files.items(), start=1):
        tls = {"mode": "SIMPLE"}
        if files is not None:
            tls |= files.tls
        servers.append(_server("https" if number == 1 else f"https-{number}", dict(group)) | {"tls": tls})
    return servers


def _server(name: str, sites: Mapping[str, Site]) -> dict[str, Any]:
    site = next(iter(sites.values()))
    port = {"number": site.port, "name": name, "protocol": "HTTPS" if site.https else "HTTP"}
    return {"port": port, "hosts": list(sites)}


def _route_spec(
    host: str, gateway: str, sites: Sequence[Site], routes: Mapping[Site, Destination | HTTPStatus]
) -> dict[str, Any]:
    # A gateway uses only the routes of the most specific host. Below "*", the user's routes keep the other paths.
    has_all_paths = any(not site.path for site in sites)
    if sites[0].server.gateway and not (has_all_paths or is_wildcard(host) or ":" in host):
        host = "*"
    rules = [_rule(site, routes[site], matches_host=site.host != host) for site in sites]
    return {"hosts": [host], "gateways": [gateway], "http": rules}


def _rule(site: Site, destination: Destination | HTTPStatus, *, matches_host: bool) -> dict[str, Any]:
    # The prefix "/api" alone would also match "/apiary".
    matches = [{"uri": {"exact": site.path}}, {"uri": {"prefix": f"{site.path}/"}}] if site.path else []
    if matches_host:
        pattern = site.host.replace(".", r"\.").join(_AUTHORITY_PATTERN)
        matches = [{"authority": {"regex": pattern}, **match} for match in matches or [{}]]
    rule: dict[str, Any] = {"match": matches} if matches else {}
    if not isinstance(destination, Destination):
        return rule | {"directResponse": {"status": destination.value}}
    route = [{"destination": {"host": destination.host, "port": {"number": destination.port}}}]
    return rule | _rewrite_fields(site) | {"route": route}


def _rewrite_fields(site: Site) -> dict[str, Any]:
    """The application needs the original host and prefix for its links, so it gets them in the usual headers."""
    rewrite, headers = {}, {}
    if site.rewrite.strip_prefix:
        rewrite["uri"] = "/"
        headers["x-forwarded-prefix"] = site.path.replace("%", "%%")
    if site.rewrite.host:
        rewrite["authority"] = site.rewrite.host
        headers["x-forwarded-host"] = "%REQ(:authority)%"
    return {"rewrite": rewrite, "headers": {"request": {"set": headers}}} if rewrite else {}


def _redirect_rule(site: Site) -> dict[str, Any]:
    redirect = {"authority": site.host, "redirectCode": HTTPStatus.PERMANENT_REDIRECT.value}
    if site.server.port or site.server.gateway:
        redirect["derivePort"] = "FROM_REQUEST_PORT"
    return {"redirect": redirect}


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


def fits_name(host: str) -> bool:
    """Whether a host can be a part of a resource's name as it is."""
    return bool(_PLAIN_NAME.fullmatch(host)) and len(host) <= MAX_PLAIN_NAME_LENGTH


def _name_part(host: str) -> str:
    """The host itself if it can be a part of a name, and otherwise its hash."""
    return host if fits_name(host) else _short_hash(host)


def _dotless_name_part(host: str) -> str:
    """A Gateway's name has no dots, and at most 63 characters. The hash tells a.b.com from a-b.com."""
    readable = f"{host[:40].replace('.', '-')}-" if _PLAIN_NAME.fullmatch(host) else ""
    return readable + _short_hash(host)


def _short_hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]
