"""Finds the named service or workload, and collects all configuration that applies to it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import attrs

from meshd.analysis.describe import policies
from meshd.analysis.describe.format import DETECTED_PROTOCOL, Description, MtlsLine, PortLine
from meshd.analysis.describe.routing import (
    destination_lines,
    lines_by_resource,
    route_lines,
    routes_of_gateway,
    routes_to_service,
    routing_lines,
)
from meshd.analysis.describe.workloads import (
    PolicySubject,
    RunningProxies,
    backends,
    endpoint_lines,
    index_proxies,
    running_gateways,
    service_workload,
    workloads_of_service,
)
from meshd.analysis.explain.config import MeshConfiguration, account_of
from meshd.config.model.discovery.kubernetes import KnownWorkload
from meshd.config.model.discovery.services import Port, Service
from meshd.config.model.discovery.workloads import APP_PORT, selects
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import (
    POD_SUFFIXES,
    matches_pod_name,
    matches_workload_name,
    service_aliases,
    without_spiffe,
)
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.protocol.messages.proxy import NodeStatus
from meshd.text import similar_names

MAX_LISTED_NAMES = 20
MAX_SUGGESTIONS = 3
MIN_SIMILARITY = 0.75
"""The ratio of ``difflib`` from which a similar name is suggested."""
MAX_COMPARED_LENGTH = 80
"""The characters of a name that are compared."""


def find_service(config: MeshConfiguration, name: str, namespace: str) -> Service | None:
    """A service by a name that callers in a namespace use for it, or by ``namespace/name``."""
    viewer, bare_name = name.split("/", 1) if "/" in name else (namespace, name)
    bare_name = bare_name.lower().removesuffix(".")
    matching = [host for host in config.mesh.by_host if bare_name in service_aliases(host, viewer)]
    # A service of the own namespace has priority over an external host that consists of one word.
    services = (config.mesh.service(host, viewer) or config.mesh.by_host[host][0] for host in sorted(matching, key=len))
    return next(services, None)


def find_unique_service(config: MeshConfiguration, name: str) -> Service | None:
    """The only service that callers of its own namespace know by this name."""
    alias = name.lower()
    services = {each.host: each for each in config.mesh.services if alias in service_aliases(each.host, each.namespace)}
    return next(iter(services.values())) if len(services) == 1 else None


def find_workload(config: MeshConfiguration, name: str, namespace: str) -> KnownWorkload | None:
    """A workload: ``reviews-v1``, ``default/reviews-v1``, a proxy's name in ``proxy-status``, or a SPIFFE ID."""
    described = [each for each in config.pods.everything if each.document is not None]
    if (identity := without_spiffe(name)) != name:
        return next((each for each in described if f"{each.namespace}/{account_of(each)}" == identity), None)
    if POD_SUFFIXES.get(name.partition("/")[0]):
        for each in described:
            if (each.namespace == namespace or name.endswith(f".{each.namespace}")) and (
                matches_pod_name(name, each.name, each.namespace)
                or matches_workload_name(name, each.name, each.namespace, each.name.rpartition(".")[0])
            ):
                return each
    namespace, bare_name = name.split("/", 1) if "/" in name else (namespace, name)
    for each in described:
        if each.namespace == namespace and each.name == bare_name:
            return each
    for each in described:
        if (each.namespace == namespace and each.name.startswith(f"{bare_name}.")) or _proxy_name(each) == bare_name:
            return each
    # reviews-v1.default
    return next(
        (each for each in described if matches_workload_name(name, each.name, each.namespace) and "." in name), None
    )


def _proxy_name(workload: KnownWorkload) -> str:
    """The name of a registered sidecar in ``proxy-status``: its entry ``NODE.ACCOUNT`` becomes ``NODE.NAMESPACE``."""
    return f"{workload.name.rpartition('.')[0]}.{workload.namespace}"


def find_gateway(config: MeshConfiguration, name: str, namespace: str) -> ProxyAttributes | None:
    """A running gateway, by its own name or its name in ``proxy-status``, in any namespace if the name is unique."""
    namespace, bare_name = name.split("/", 1) if "/" in name else (namespace, name)
    candidates = [
        each
        for each in config.proxies
        if each.kind == GATEWAY and (bare_name == each.name or bare_name.startswith(f"{each.name}."))
    ]
    for each in candidates:
        if each.namespace == namespace or bare_name.endswith(f".{each.namespace}"):
            return each
    return candidates[0] if "/" not in name and len({each.namespace for each in candidates}) == 1 else None


def unknown_name_error(config: MeshConfiguration, name: str, namespace: str) -> ConfigError:
    """Why a name is unknown, with similar names or all names."""
    names = dict(_known_names(config))
    bare = name.rpartition("/")[2].partition(".")[0][:MAX_COMPARED_LENGTH]
    short_names, whole_name = set(names.values()), name.rpartition("/")[2][:MAX_COMPARED_LENGTH]
    similar = [
        each
        for part in (whole_name, bare)
        for each in similar_names(part, short_names, limit=MAX_SUGGESTIONS, cutoff=MIN_SIMILARITY)
    ]
    candidates = [full_name for full_name, short_name in names.items() if short_name in similar]
    candidates.sort(key=lambda full_name: names[full_name] != bare)
    more = ", ..." if len(names) > MAX_LISTED_NAMES else ""
    hint = f"known names: {', '.join([*names][:MAX_LISTED_NAMES])}{more}" if names else "the configuration has none"
    if candidates:
        hint = f"did you mean {' or '.join(candidates[:MAX_SUGGESTIONS])}?"
    location = "" if "/" in name or "." in name else f" in the namespace {namespace}"
    return ConfigError(f"no service or workload has the name {name[:MAX_COMPARED_LENGTH]!r}{location}; {hint}")


def _known_names(config: MeshConfiguration) -> Iterator[tuple[str, str]]:
    """All names that ``describe`` accepts, with and without the namespace."""
    for service in config.mesh.services:
        short_name = service.name if service.registry else service.host
        yield f"{short_name}.{service.namespace}" if service.registry else short_name, short_name
    for each in config.pods.everything:
        if each.document is not None:
            yield f"{each.namespace}/{each.name}", each.name.partition(".")[0]
    for scope in config.proxies:
        if scope.kind == GATEWAY:
            yield f"{scope.namespace}/{scope.name}", scope.name


def describe(
    config: MeshConfiguration,
    name: str,
    namespace: str,
    findings: Iterable[Finding] = (),
    nodes: Iterable[NodeStatus] = (),
) -> Description:
    """The description of a service or workload.

    Args:
        config: The configuration.
        name: The name of a service, as callers in ``namespace`` use it, or of a workload or proxy.
        namespace: The namespace for names without one.
        findings: The findings of the configuration. The description contains those of its resources.
        nodes: The running proxies.

    Raises:
        ConfigError: No service or workload has this name.
    """
    running = index_proxies(nodes)
    service = find_service(config, name, namespace)
    if service is not None:
        description = describe_service(config, service, running)
    elif (workload := find_workload(config, name, namespace)) is not None:
        description = _describe_workload(config, workload, running)
    elif (gateway := find_gateway(config, name, namespace)) is not None:
        description = describe_gateway(config, gateway, running)
    elif (service := find_unique_service(config, name)) is not None:
        description = describe_service(config, service, running)
    elif any(matches_workload_name(name, each.name, each.namespace, each.service) for each in running.values()):
        hint = f"`meshd proxy-config routes {name}` shows the routes of its calls"
        raise ConfigError(f"{name} is a proxy that only sends requests and has no service: {hint}")
    else:
        raise unknown_name_error(config, name, namespace)
    return attrs.evolve(description, findings=_related_findings(findings, description))


def _related_findings(findings: Iterable[Finding], description: Description) -> tuple[dict[str, str], ...]:
    hosts = description.services if description.kind in {"workload", "gateway"} else (description.name,)
    resources = {f"{description.kind} {description.name}", *description.resources}
    resources |= {f"Service {each.partition('.')[2].partition('.')[0]}/{each.partition('.')[0]}" for each in hosts}
    related = [each for each in findings if each.resource in resources]
    return tuple(each.to_json() for each in sorted(related, key=lambda each: each.sort_key))


def describe_service(config: MeshConfiguration, service: Service, nodes: RunningProxies) -> Description:
    """The description of a service, without the findings of its resources."""
    kind, file = _service_source(config, service)
    served = workloads_of_service(config, service, nodes)
    subjects = tuple(each.subject for each in served)
    # If the service has no workload, the policies are those for its selector.
    policy_subjects = subjects or (
        (PolicySubject("", service.namespace, service.selector),) if service.selector else ()
    )
    proxy_routes = routes_to_service(config, service)
    description = Description(
        kind=kind,
        name=service.host,
        namespace=service.namespace,
        file=file,
        ports=tuple(
            PortLine(
                port.number,
                port.name,
                DETECTED_PROTOCOL if port.protocol == "AUTO" else port.protocol.value,
                _target_ports_text(config, service, port),
            )
            for port in service.ports
        ),
        workloads=tuple(each.line for each in served),
        endpoints=tuple(endpoint_lines(config, service)),
        routing=routing_lines(config, service, proxy_routes),
        routes=route_lines(config, proxy_routes),
        destinations=destination_lines(config, service),
        mutual_tls=_mtls_lines(config, service, policy_subjects),
        authentications=policies.authentication_lines(config, policy_subjects),
        policies=(*policies.egress_lines(config, service.host), *policies.policies_of(config, policy_subjects)),
    )
    return attrs.evolve(description, surprises=tuple(_service_warnings(config, service, description, subjects)))


def _target_ports_text(config: MeshConfiguration, service: Service, port: Port) -> str:
    """The application ports behind a service port. Each workload may have its own."""
    app_ports = {each.app_port for each in config.mesh.backends_at(service, port.number)}
    return " or ".join(map(str, sorted(app_ports))) or str(port.target)


def _service_source(config: MeshConfiguration, service: Service) -> tuple[str, str]:
    resource = f"Service {service.namespace}/{service.name}"
    if service.registry:
        return "Service", config.places.of(resource)
    for document in config.documents:
        is_entry = document.kind == "ServiceEntry" and document.namespace == service.namespace
        if is_entry and service.host in document.resource.hosts:
            return "ServiceEntry", config.places.of(str(document.key))
    return "ServiceEntry", ""


def _mtls_lines(config: MeshConfiguration, service: Service, subjects: Sequence[PolicySubject]) -> tuple[MtlsLine, ...]:
    ports = {each.app_port for each in backends(config, service)}
    ports = ports or {port.target_number for port in service.ports}
    own_ports = grouped((each.name, each.app_port) for each in config.mesh.backends_at(service))
    names = grouped(
        (line, each.name)
        for each in subjects
        for line in policies.mtls_lines(config, each, sorted(set(own_ports.get(each.endpoint_name, ports))))
    )
    return tuple(attrs.evolve(line, workloads=tuple(filter(None, own))) for line, own in names.items())


def _service_warnings(
    config: MeshConfiguration, service: Service, description: Description, subjects: Sequence[PolicySubject]
) -> Iterator[str]:
    if not description.workloads:
        yield from _absence_warnings(config, service)
    yield from _denial_warnings(config, subjects)
    for rule in description.destinations:
        for subset in rule.subsets:
            if not subset.workloads and description.workloads:
                labels = ", ".join(f"{key}={value}" for key, value in subset.labels.items())
                yield f"the subset {subset.name} of {rule.resource} ({labels}) has no workload: calls to it get 503"
    without_sidecar = [each.name for each in description.workloads if not each.sidecar]
    if without_sidecar and not service.external and policies.is_strict(description.mutual_tls):
        yield f"mutual TLS is required, but {', '.join(without_sidecar)} {'has' if len(without_sidecar) == 1 else 'have'} no sidecar"


def _absence_warnings(config: MeshConfiguration, service: Service) -> Iterator[str]:
    unhealthy_reason = config.mesh.health_problems.get((service.host, service.namespace), "")
    if config.complete or unhealthy_reason:
        yield f"the service has no available workload{f' ({unhealthy_reason})' if unhealthy_reason else ''}: calls get 503"
    elif service.selector:
        yield f"no known workload has its labels {', '.join(f'{key}={value}' for key, value in service.selector)}"


def _denial_warnings(config: MeshConfiguration, subjects: Sequence[PolicySubject]) -> Iterator[str]:
    by_reason = grouped((reason, each.name) for each in subjects if (reason := policies.deny_all_reason(config, each)))
    for reason, names in by_reason.items():
        yield reason if len(names) == len(subjects) else f"{reason} at {', '.join(dict.fromkeys(names))}"


def _describe_workload(config: MeshConfiguration, workload: KnownWorkload, nodes: RunningProxies) -> Description:
    served = service_workload(config, workload, nodes)
    services = [
        each
        for each in config.mesh.services
        if each.selector and each.namespace == workload.namespace and selects(each.selector, workload.labels)
    ]
    app_port = workload.annotations.get(APP_PORT, "")
    targets = {port.target_number for each in services for port in each.ports}
    ports = {int(app_port)} if app_port.isdigit() else targets
    notes = [] if services or not config.complete else ["no service selects it"]
    return Description(
        kind="workload",
        name=f"{workload.namespace}/{served.line.name}",
        namespace=workload.namespace,
        file=config.places.of(str(workload.document.key)) if workload.document is not None else "",
        services=tuple(each.host for each in services),
        surprises=(*notes, *_denial_warnings(config, [served.subject])),
        workloads=(served.line,),
        mutual_tls=policies.mtls_lines(config, served.subject, sorted(ports)),
        authentications=policies.authentication_lines(config, [served.subject]),
        policies=policies.policies_of(config, [served.subject]),
    )


def describe_gateway(config: MeshConfiguration, scope: ProxyAttributes, nodes: RunningProxies) -> Description:
    """A running gateway, even if no resource describes it."""
    proxy_routes = routes_of_gateway(config, scope)
    subject = PolicySubject(scope.name, scope.namespace, scope.labels, scope.name)
    return Description(
        kind="gateway",
        name=f"{scope.namespace}/{scope.name}",
        namespace=scope.namespace,
        surprises=tuple(_denial_warnings(config, [subject])),
        workloads=tuple(running_gateways(scope, nodes)),
        routing=lines_by_resource(config, proxy_routes),
        routes=route_lines(config, proxy_routes),
        authentications=policies.authentication_lines(config, [subject]),
        policies=policies.policies_of(config, [subject]),
    )
