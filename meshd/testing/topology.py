"""Derives the services, workloads and gateways of a test's mesh from names and configuration. Pure."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import attrs

from meshd.config.kinds.conversion import suggestion
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.hosts import overlaps, resolve, service_host
from meshd.config.yaml.document import Document
from meshd.config.yaml.flow import flow_yaml
from meshd.testing.declarations import Declarations, DeclaredService
from meshd.text import similar_names

if TYPE_CHECKING:
    from meshd.testing.apps import Script
    from meshd.testing.responses import Answer
    from meshd.testing.workloads import Gateway, Service, Workload, WorkloadSpec

PORT = 9080
"""The default port of applications, the same as in Bookinfo."""
PROTOCOLS = ("http", "http2", "grpc", "tcp")
DNS_LABEL = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
VERSION = re.compile(r"[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?")
"""A label's value (Kubernetes)."""
ACCOUNT = re.compile(r"[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?")


def version_scripts(
    name: str,
    behaviour: Script,
    versions: Mapping[str, Script] | None,
    by_version: Mapping[str, Script],
    method: Callable[..., object],
) -> dict[str, Script]:
    """The behaviour of each version.

    Raises:
        TypeError: a version looks like a misspelled option of ``method``, or is given twice.
    """
    options = [each for each in inspect.signature(method).parameters if each not in ("name", "by_version")]
    for version in by_version:
        close = similar_names(version, options, cutoff=0.8)
        if close:
            raise TypeError(
                f"service({name!r}, {version}=...): did you mean {close[0]}=? For a version with this name,"
                f" write versions={{{version!r}: ...}}"
            )
    twice = by_version.keys() & (versions or {}).keys()
    if twice:
        raise TypeError(f"service({name!r}): version {min(twice)} is given twice")
    merged = {**(versions or {}), **by_version}
    return merged or {"": behaviour}


def check_service(spec: WorkloadSpec, versions: Iterable[str], protocol: str, services: Mapping[str, Service]) -> None:
    """Check whether a service can be added.

    Raises:
        ValueError: it cannot; the message has the reason.
    """
    name, namespace = spec.service, spec.namespace
    problem = name_error(name, namespace, spec.account, versions)
    if problem:
        raise ValueError(problem)
    if protocol not in PROTOCOLS:
        raise ValueError(f"{protocol!r} is not a protocol of a service: it must be one of {', '.join(PROTOCOLS)}")
    if not 0 < spec.port < 65536:
        raise ValueError(f"{spec.port} is not a port: expected 1 to 65535")
    namesakes = filter(None, (services.get(name), services.get(f"{name}.{namespace}")))
    if any(each.namespace == namespace for each in namesakes):
        raise ValueError(
            f"there is already a service {name!r} in namespace {namespace!r};"
            " change its responses with .behave(...), give all its versions at once, or use another name for these workloads"
            " with the labels that its Service selects"
        )


def name_error(name: str, namespace: str, account: str, versions: Iterable[str]) -> str:
    """The error for an invalid name of a service, "" when all are valid."""
    named = [
        ("a service", name, DNS_LABEL, "reviews"),
        ("a namespace", namespace, DNS_LABEL, "default"),
        ("a service account", account, ACCOUNT, "bookinfo-reviews"),
        *(("a version", version, VERSION, "v1") for version in versions if version),
    ]
    for noun, text, pattern, example in named:
        if pattern.fullmatch(text) is None:
            return f"{text!r} is not a valid name for {noun}: expected letters, digits and dashes, as in {example}"
    return ""


def workload_name(service: str, version: str) -> str:
    """``reviews-v2``, or ``reviews`` without a version."""
    return f"{service}-{version}" if version else service


def as_version(spec: WorkloadSpec, version: str) -> WorkloadSpec:
    """The settings with the label ``version``."""
    if not version:
        return spec
    return attrs.evolve(spec, labels=tuple(sorted({**dict(spec.labels), "version": version}.items())))


def service_document(spec: WorkloadSpec, protocol: str) -> str:
    """A Service whose port has another protocol than HTTP/1.1.

    A sidecar's registration does not support this yet.
    """
    ports = [(protocol, spec.port), *([(f"{protocol}-80", 80)] if protocol != "tcp" else [])]
    lines = [f"  - {{name: {name}, port: {port}, targetPort: {spec.port}}}" for name, port in ports]
    metadata = flow_yaml({"name": spec.service, "namespace": spec.namespace})
    head = f"apiVersion: v1\nkind: Service\nmetadata: {metadata}\nspec:\n"
    return f"{head}  selector: {{meshd.dev/service: {flow_yaml(spec.service)}}}\n  ports:\n" + "\n".join(lines)


def caller_service(caller: str, declarations: Declarations, services: Mapping[str, Service]) -> DeclaredService | None:
    """The declared service of a caller that the test has not added: ``productpage``, ``productpage.shop``."""
    name, _, namespace = caller.partition(".")
    wanted = (name, namespace or "default")
    return next(
        (each for each in declared_services(declarations, services) if (each.name, each.namespace) == wanted), None
    )


def declared_services(declarations: Declarations, services: Mapping[str, Service]) -> tuple[DeclaredService, ...]:
    """The declared services that the test has not added."""
    return declarations.others({(each.name, each.namespace) for each in services.values()})


def required_services(
    names: Iterable[str], documents: Sequence[Document], declared: Sequence[DeclaredService], namespace: str = "default"
) -> tuple[DeclaredService, ...]:
    """The declared services that are necessary for a call to (or from) these names.

    Args:
        names: Services, workloads or hosts: ``reviews``, ``ratings-v1``, ``shop.example.com``.
        documents: The configuration.
        declared: The declared services that the test has not added.
        namespace: That of the short names.
    """
    hosts = {resolve(name, namespace) for name in names}
    required = set(hosts)
    for name in names:
        # The name of a workload consists of its service and a version.
        required |= {service_host(each.name, each.namespace) for each in declared if name in _workload_names(each)}
    for document in documents:
        if isinstance(document.resource, VirtualService) and _concerns_hosts(document, hosts):
            required |= {resolve(host, document.namespace) for host in _destination_hosts(document.resource)}
    return tuple(each for each in declared if service_host(each.name, each.namespace) in required)


def _workload_names(service: DeclaredService) -> set[str]:
    return {workload_name(service.name, version) for version in service.versions}


def _concerns_hosts(document: Document, hosts: set[str]) -> bool:
    """Whether a VirtualService is for one of these hosts. One without hosts may be a delegate of another."""
    resolved_hosts = [resolve(host, document.namespace) for host in document.resource.hosts]
    return not resolved_hosts or any(overlaps(host, each) for host in hosts for each in resolved_hosts)


def _destination_hosts(rule: VirtualService) -> Iterator[str]:
    routes: tuple[Any, ...] = (*rule.http, *rule.tcp, *rule.tls)
    return (each.destination.host for route in routes for each in route.route)


def find_workload(name: str, services: Mapping[str, Service]) -> Workload | None:
    """A workload by its name, or the first one of a service (``reviews``, ``reviews.shop``); None if there is none."""
    service = services.get(name) or next(
        (each for each in services.values() if f"{each.name}.{each.namespace}" == name), None
    )
    if service is not None:
        return service.workload
    return next((workload for each in services.values() for workload in each if workload.name == name), None)


def unknown_workload_error(name: str, services: Mapping[str, Service], gateways: Sequence[Gateway]) -> str:
    """The error for an unknown name, with the existing names."""
    names = [*services, *(workload.name for each in services.values() for workload in each)]
    names = list(dict.fromkeys([*names, *(gateway.name for gateway in gateways)]))
    hint = suggestion(name, names) if names else "; no service has been added yet"
    if names and not hint:
        hint = f"; there are {', '.join(sorted(names))}"
    return f"no service or workload {name!r}{hint}: add it with mesh.service({name!r})"


def _short_host_names(document: Document) -> set[str]:
    """The first label of each host name of a resource's service."""
    if document.kind == "Service":
        return {document.name}
    hosts: Iterable[str] = getattr(document.resource, "hosts", ())
    return {host.partition(".")[0] for host in hosts}


def no_destination_hint(
    line: str, answer: Answer, services: Mapping[str, Service], documents: Iterable[Document]
) -> str:
    """A possible error in the test, when a call had no destination.

    Services with other names may serve a Service of ``documents`` if it selects their labels.
    """
    if answer.status < 400 or not {"DF", "NR", "UH"} & set(answer.flags):
        return ""
    host = (urlsplit(line.partition(" ")[2]).hostname or "").lower()
    name, _, domain = host.partition(".")
    outside = "." in domain and not domain.endswith(".svc.cluster.local")
    if outside or any(each.name == name for each in services.values()) or DNS_LABEL.fullmatch(name) is None:
        return ""
    if any(name in _short_host_names(document) for document in documents):
        return ""
    return f"this mesh has no service {name!r}{suggestion(name, [each.name for each in services.values()], '')}"
