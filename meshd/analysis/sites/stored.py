"""Reads the published sites, and the routes of users, from the resources of a control plane. Pure."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from typing import Any, Final

import attrs

from meshd.config.documents.publish import (
    HTTP_PORT,
    HTTPS_PORT,
    INGRESS_SELECTOR,
    CertificateFiles,
    Destination,
    Resource,
    Server,
    Site,
    annotated_routes,
    parse_site,
    route_host,
    rule_sites,
)
from meshd.config.yaml.annotations import PUBLISHED_ANNOTATION, SHARED_GATEWAY_ANNOTATION
from meshd.config.yaml.document import HOST_LABEL_FILE
from meshd.errors import ConfigError
from meshd.protocol.messages.operator import ObjectRow
from meshd.text import first_names

ROUTING_KINDS: Final = ("VirtualService", "Gateway", "HTTPRoute", "GRPCRoute", "TLSRoute", "Ingress")
MAX_PARSED_RESOURCES: Final = 4096
"""The size of a cache. A control plane sees new versions of resources for as long as it runs."""

Routes = dict[Site, Destination]


@attrs.frozen
class StoredSites:
    """Questions about the resources ``rows``."""

    rows: Sequence[ObjectRow]

    def sites_of(self, row: ObjectRow) -> Iterator[tuple[Site, Destination | None]]:
        """The sites of a generated VirtualService, with their present scheme, server and rewrite."""
        for site, destination in rule_sites(spec_of(row)):
            yield self._with_server(site, row), destination

    def _with_server(self, site: Site, row: ObjectRow) -> Site:
        name = next(iter(gateway_names(row)), "")
        gateway = self._gateway(name)
        if annotation_of(row, SHARED_GATEWAY_ANNOTATION):
            port = next((port for port, each in self._catch_all_gateways.items() if each == name), 0)
            return attrs.evolve(site, https=False, server=Server(port, name))
        servers = spec_of(gateway).get("servers") or () if gateway else ()
        # The server for a redirect comes before that with the routes.
        for server in reversed(servers):
            if {site.host, route_host(site)}.isdisjoint(server.get("hosts") or ()):
                continue
            tls, number = server.get("tls") or {}, _port(server)
            files = None
            if tls.get("serverCertificate"):
                files = CertificateFiles(tls["serverCertificate"], tls.get("privateKey", ""))
            elif tls.get("credentialName"):
                files = CertificateFiles("", "", tls["credentialName"])
            port = 0 if number == (HTTPS_PORT if tls else HTTP_PORT) else number
            return attrs.evolve(site, https=bool(tls), server=Server(port, files=files))
        return attrs.evolve(site, https=False)

    def _gateway(self, name: str) -> ObjectRow | None:
        return self._gateways.get(name)

    @cached_property
    def _gateways(self) -> Mapping[str, ObjectRow]:
        return {f"{row.namespace}/{row.name}": row for row in reversed(self.rows) if row.kind == "Gateway"}

    @cached_property
    def _catch_all_gateways(self) -> Mapping[int, str]:
        return self.catch_all_gateways()

    def catch_all_gateways(self) -> dict[int, str]:
        """The ports at which a user's Gateway accepts plain HTTP for all hosts, as that of ``meshd init`` does."""
        owners = (row for row in self.rows if is_generated(row) and not annotation_of(row, SHARED_GATEWAY_ANNOTATION))
        generated = {name for row in owners for name in gateway_names(row)}
        found: dict[int, str] = {}
        for row in self.rows:
            name, spec = f"{row.namespace}/{row.name}", spec_of(row)
            if row.kind != "Gateway" or spec.get("selector") != INGRESS_SELECTOR or name in generated:
                continue
            for server in spec.get("servers") or ():
                is_plain = _protocol(server) == "HTTP" and not server.get("tls")
                if is_plain and not server.get("bind") and not {"*", "*/*"}.isdisjoint(server["hosts"]):
                    found.setdefault(_port(server), name)
        return found

    def may_use_port(self, row: ObjectRow, port: int) -> bool:
        """Whether a Gateway, or one of those of a VirtualService, may have a port."""
        gateways = [self._gateway(name) for name in gateway_names(row)] if row.kind == "VirtualService" else [row]
        for gateway in gateways:
            servers = spec_of(gateway).get("servers") if gateway else None
            if not servers or any(_port(server) == port for server in servers):
                return True
        return False

    def with_other_protocol(self, site: Site) -> Iterator[ObjectRow]:
        """The Gateways of the ingress gateway whose server at the port of a site cannot share it."""
        protocols = {"HTTPS", "TLS"} if site.https else {"HTTP"}
        for row in self.rows:
            spec = spec_of(row)
            if row.kind == "Gateway" and spec.get("selector") == INGRESS_SELECTOR:
                used = {_protocol(server) for server in spec.get("servers") or () if _port(server) == site.port}
                if not used <= protocols:
                    yield row

    def describe(self, row: ObjectRow) -> str:
        """A resource for a message. A generated one is named by its hosts, because its name can be a hash."""
        routes = [row] if is_generated(row) else []
        if row.kind == "Gateway":
            name = f"{row.namespace}/{row.name}"
            own = (
                each for each in self.rows if is_generated(each) and not annotation_of(each, SHARED_GATEWAY_ANNOTATION)
            )
            routes = [each for each in own if name in gateway_names(each)]
        hosts = {site.host for each in routes for site, _ in rule_sites(spec_of(each))}
        hosts.update(site.host for each, site in self.passwords() if each == row)
        return f"the {row.kind} of {first_names(sorted(hosts))}" if hosts else title(row)

    def passwords(self, host: str = "") -> Iterator[tuple[ObjectRow, Site]]:
        """The passwords of ``meshd publish`` for one host, or for all, each with its site."""
        for row in self.rows:
            with suppress(ConfigError):
                if row.kind == "Password" and host in {"", (site := parse_site(annotation_of(row))).host}:
                    yield row, site


def is_generated(row: ObjectRow) -> bool:
    """Whether this is a VirtualService of ``meshd publish``, or of the labels of containers."""
    return row.kind == "VirtualService" and (bool(annotation_of(row)) or is_from_label(row))


def is_from_label(row: ObjectRow) -> bool:
    """Whether the label of a container has generated a resource."""
    return row.origin.startswith(HOST_LABEL_FILE)


def published_routes(row: ObjectRow) -> Routes:
    """The sites of a VirtualService as the user has written them."""
    return annotated_routes(annotation_of(row)) if row.kind == "VirtualService" else {}


def gateway_names(row: ObjectRow) -> list[str]:
    """The Gateways of a VirtualService, as ``NAMESPACE/NAME``."""
    names = spec_of(row).get("gateways") or ()
    return [name if "/" in name else f"{row.namespace}/{name}" for name in names if name != "mesh"]


def protected_paths(row: ObjectRow) -> tuple[str, ...]:
    """The paths of a Password; "" stands for all."""
    operations = (each.get("operation") or {} for each in spec_of(row).get("to") or ())
    return tuple(path.removesuffix("/*") for each in operations for path in each.get("paths") or ()) or ("",)


def gateway_hosts(row: ObjectRow) -> list[str]:
    """The hosts that a resource names for gateways."""
    spec = spec_of(row) if row.kind in ROUTING_KINDS else {}
    hosts = [*(spec.get("hosts") or ())] if gateway_names(row) else []
    hosts += spec.get("hostnames") or ()
    hosts += (host for server in spec.get("servers") or () for host in server.get("hosts") or ())
    hosts += (each.get("hostname") for each in spec.get("listeners") or ())
    hosts += (each.get("host") for each in spec.get("rules") or ())
    return [each.rpartition("/")[2].lower() for each in hosts if each]


def title(row: ObjectRow) -> str:
    """``Kind namespace/name``."""
    return f"{row.kind} {row.namespace}/{row.name}"


def spec_of(row: ObjectRow) -> dict[str, Any]:
    """The ``spec`` of a resource; {} if it has errors."""
    return _value(row).get("spec") or {}


def resource_of(row: ObjectRow) -> Resource:
    """A resource that can be applied again, without the metadata of its store."""
    value = _value(row)
    metadata = {key: each for key, each in value["metadata"].items() if key in {"name", "labels", "annotations"}}
    metadata["namespace"] = row.namespace
    return {"apiVersion": row.api_version, "kind": row.kind, "metadata": metadata, "spec": value["spec"]}


def _port(server: Mapping[str, Any]) -> int:
    return int(server["port"].get("number", 0))


def _protocol(server: Mapping[str, Any]) -> str:
    return str(server["port"].get("protocol", "")).upper()


def annotation_of(row: ObjectRow, name: str = PUBLISHED_ANNOTATION) -> str:
    """The value of an annotation; "" if it is missing."""
    return str((_value(row).get("metadata", {}).get("annotations") or {}).get(name, ""))


def _value(row: ObjectRow) -> dict[str, Any]:
    """A row with a note has a text with errors, which may have any structure."""
    return {} if row.note else _parse(row.value)


_parse: Final[Callable[[str], dict[str, Any]]] = lru_cache(MAX_PARSED_RESOURCES)(json.loads)
