"""The configuration that the mesh of ``meshd up`` has without any file. Pure.

A resource of the user with the same kind, namespace and name replaces one of these.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from meshd.analysis.analyzers.istio.annotations import SUPPRESS
from meshd.app.settings import AUTO_PORT
from meshd.config.documents.source import DEFAULT_RANK, Entry, read_entries
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.model.discovery.services import HTTP_OR_TCP
from meshd.config.yaml.document import DEFAULTS_FILE
from meshd.config.yaml.loader import Loader
from meshd.control.sources.sidecars.workloads import Workload
from meshd.features.up.plan import (
    FIRST_PORT,
    GATEWAY_LABELS,
    GATEWAY_NAMESPACE,
    GATEWAY_SERVICE,
    MAIN_SERVICE,
    host_of,
)
from meshd.protocol.messages.proxy import Registration

GATEWAY: Final = "up"
MAIN_HOSTS: Final = ("localhost", "127.0.0.1")
"""Further hosts of the main service, for clients that cannot resolve names below ``localhost``."""
_NO_WORKLOAD: Final = "MD0037"
_UNDECLARED_PROTOCOL: Final = "IST0118"
_WITHOUT_EFFECT: Final = "MD0051"
_NETWORKING: Final = "networking.istio.io/v1"

Resource = Mapping[str, object]


def default_resources(services: Sequence[str], gateway_port: int) -> str:
    """The resources as YAML."""
    return "\n---\n".join(map(json.dumps, _resources(services, gateway_port)))


def default_entries(services: Sequence[str], gateway_port: int) -> tuple[Entry, ...]:
    """The resources as a source publishes them."""
    return read_entries(Loader(), default_resources(services, gateway_port), DEFAULTS_FILE, DEFAULT_RANK)


def expected_workloads(services: Sequence[str]) -> Iterator[Workload]:
    """The registrations of the gateway and of each line, for an analysis while they do not run."""
    gateway = Registration(kind="gateway", service=GATEWAY_SERVICE, labels=tuple(GATEWAY_LABELS.items()))
    yield Workload(GATEWAY_NAMESPACE, GATEWAY_SERVICE, GATEWAY_SERVICE, gateway)
    for port, service in enumerate(services, FIRST_PORT):
        sidecar = Registration(service=service, address="127.0.0.1", inbound_port=port, app_port=AUTO_PORT)
        yield Workload(DEFAULT_NAMESPACE, service, service, sidecar)


def _resources(services: Sequence[str], gateway_port: int) -> Iterator[Resource]:
    strict = {"mtls": {"mode": "STRICT"}}
    # A policy of the user for the whole mesh wins, also with another name.
    metadata = {"namespace": "istio-system", "annotations": {SUPPRESS: _WITHOUT_EFFECT}}
    yield _resource("security.istio.io/v1", "PeerAuthentication", "default", strict, **metadata)
    server = {"hosts": ["*"], "port": {"number": gateway_port, "name": "http", "protocol": "HTTP"}}
    yield _resource(_NETWORKING, "Gateway", GATEWAY, {"selector": GATEWAY_LABELS, "servers": [server]})
    for service in services:
        # The Service exists before its sidecar and after it, so the route is always valid.
        # Its protocol is detected, as in Compose, so a database needs no Service of its own.
        ports = [{"name": "app", "port": AUTO_PORT, "appProtocol": HTTP_OR_TCP}]
        spec = {"selector": {"app": service}, "ports": ports}
        # A process may exit, and the launcher reports that itself.
        yield _resource(
            "v1", "Service", service, spec, annotations={SUPPRESS: f"{_NO_WORKLOAD},{_UNDECLARED_PROTOCOL}"}
        )
        yield _route(service)


def _route(service: str) -> Resource:
    """The route from the gateway. A host such as ``localhost`` would mean a Service, so a condition has the names."""
    hosts = [host_of(service), *(MAIN_HOSTS if service == MAIN_SERVICE else ())]
    authority = f"(?i)({'|'.join(map(re.escape, hosts))})(:[0-9]+)?"
    rule = {"match": [{"authority": {"regex": authority}}], "route": [{"destination": {"host": service}}]}
    spec = {"hosts": ["*"], "gateways": [GATEWAY], "http": [rule]}
    # Users name their own VirtualService after the service, and it must not replace this one.
    return _resource(_NETWORKING, "VirtualService", host_of(service), spec)


def _resource(version: str, kind: str, name: str, spec: Resource, **metadata: object) -> Resource:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, **metadata}, "spec": spec}
