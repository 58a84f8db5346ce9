"""Finds the named service or workload, and collects all configuration that applies to it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import attrs

from meshd.analysis.describe import policies
from meshd.analysis.describe.format import LOOKED_AT, Description, MutualLine, PortLine
from meshd.analysis.describe.routing import (
    by_document,
    destinations,
    routes,
    routes_of_gateway,
    routes_to_service,
    routing,
)
from meshd.analysis.describe.workloads import (
    PolicySubject,
    RunningProxies,
    backends,
    by_name,
    endpoints,
    gateways_running,
    workload,
    workloads_of_service,
)
from meshd.analysis.explain.config import MeshConfiguration, account_of
from meshd.config.model.discovery.kubernetes import KnownWorkload
from meshd.config.model.discovery.services import Port, Service
from meshd.config.model.discovery.workloads import APP_PORT, selects
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import matches_workload_name, service_aliases, without_spiffe
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.errors import ConfigError
from meshd.protocol.messages.proxy import NodeStatus
from meshd.text import similar_names

# Finds the service or workload that a user's name refers to.

MOST_NAMED = 20
MOST_ALIKE = 3
ALIKE = 0.75
"""The ratio of ``difflib`` from which a similar name is suggested."""
LONGEST = 80
"""The characters of a name that are compared."""


def service_named(world: MeshConfiguration, name: str, namespace: str) -> Service | None:
    """A service by a name that callers in a namespace use for it, or by ``namespace/name``."""
    space, slash, bare = name.partition("/")
    viewer, wanted = (space, bare) if slash else (namespace, name)
    wanted = wanted.lower().removesuffix(".")
    fitting = [host for host in world.mesh.by_host if wanted in service_aliases(host, viewer, world.mesh.domain)]
    # A service of the own namespace has priority over an external host that consists of one word.
    found = (world.mesh.service(host, viewer) or world.mesh.by_host[host][0] for host in sorted(fitting, key=len))
    return next(found, None)


def only_service(world: MeshConfiguration, name: str) -> Service | None:
    """The only service that callers of its own namespace know by this name."""
    wanted, domain = name.lower(), world.mesh.domain
    found = {
        each.host: each for each in world.mesh.services if wanted in service_aliases(each.host, each.namespace, domain)
    }
    return next(iter(found.values())) if len(found) == 1 else None


def workload_named(world: MeshConfiguration, name: str, namespace: str) -> KnownWorkload | None:
    """A workload: ``reviews-v1``, ``default/reviews-v1``, a proxy's name in ``proxy-status``, or a SPIFFE ID."""
    if (identity := without_spiffe(name)) != name:
        owned = (each for each in world.pods.everything if each.document is not None)
        return next((each for each in owned if f"{each.namespace}/{account_of(each)}" == identity), None)
    space, slash, bare = name.partition("/")
    wanted = bare if slash else name
    described = [each for each in world.pods.everything if each.document is not None]
    for each in described:
        if each.namespace == (space if slash else namespace) and each.name == wanted:
            return each
    for each in described:
        own = each.namespace == (space if slash else namespace)
        if (own and each.name.startswith(f"{wanted}.")) or _proxy_name(each) == wanted:
            return each
    # reviews-v1.default
    return next(
        (each for each in described if matches_workload_name(name, each.name, each.namespace) and "." in name), None
    )


def _proxy_name(known: KnownWorkload) -> str:
    """The entry of a registered sidecar.

    Its name consists of node and service account; ``proxy-status`` shows node and namespace.
    """
    return f"{known.name.rpartition('.')[0]}.{known.namespace}"


def gateway_named(world: MeshConfiguration, name: str, namespace: str) -> ProxyAttributes | None:
    """A running gateway, by its own name or its name in ``proxy-status``, in any namespace if the name is unique."""
    space, slash, bare = name.partition("/")
    wanted = bare if slash else name
    there = [
        each
        for each in world.proxies
        if each.kind == GATEWAY and (wanted == each.name or wanted.startswith(f"{each.name}."))
    ]
    for each in there:
        if each.namespace == (space if slash else namespace) or wanted.endswith(f".{each.namespace}"):
            return each
    return there[0] if not slash and len({each.namespace for each in there}) == 1 else None


def unknown_name_error(world: MeshConfiguration, name: str, namespace: str) -> ConfigError:
    """Why a name is unknown, with similar names or all names."""
    known = dict(_known(world))
    bare = name.rpartition("/")[2].partition(".")[0][:LONGEST]
    every, whole_name = set(known.values()), name.rpartition("/")[2][:LONGEST]
    alike = [near for said in (whole_name, bare) for near in similar_names(said, every, most=MOST_ALIKE, cutoff=ALIKE)]
    meant = [whole for whole, own in known.items() if own in alike]
    meant.sort(key=lambda whole: known[whole] != bare)
    more = ", ..." if len(known) > MOST_NAMED else ""
    hint = f"there are: {', '.join([*known][:MOST_NAMED])}{more}" if known else "there is none"
    if meant:
        hint = f"did you mean {' or '.join(meant[:MOST_ALIKE])}?"
    where = "" if "/" in name or "." in name else f" in the namespace {namespace}"
    return ConfigError(f"no service or workload has the name {name[:LONGEST]!r}{where}; {hint}")


def _known(world: MeshConfiguration) -> Iterator[tuple[str, str]]:
    """All names that ``describe`` accepts, with and without the namespace."""
    for service in world.mesh.services:
        own = service.name if service.registry else service.host
        yield f"{own}.{service.namespace}" if service.registry else own, own
    for each in world.pods.everything:
        if each.document is not None:
            yield f"{each.namespace}/{each.name}", each.name.partition(".")[0]
    for scope in world.proxies:
        if scope.kind == GATEWAY:
            yield f"{scope.namespace}/{scope.name}", scope.name


# Collects everything that applies to one service or workload.


def describe(
    world: MeshConfiguration,
    name: str,
    namespace: str,
    findings: Iterable[Finding] = (),
    nodes: Iterable[NodeStatus] = (),
) -> Description:
    """The description of a service or workload.

    Args:
        world: The configuration.
        name: The name of a service, as callers in ``namespace`` use it, or of a workload or proxy.
        namespace: The namespace for names without one.
        findings: The findings of the configuration. The description contains those of its resources.
        nodes: The running proxies.

    Raises:
        ConfigError: No service or workload has this name.
    """
    running = by_name(nodes)
    service = service_named(world, name, namespace)
    if service is not None:
        found = of_service(world, service, running)
    elif (known := workload_named(world, name, namespace)) is not None:
        found = _of_workload(world, known, running)
    elif (gateway := gateway_named(world, name, namespace)) is not None:
        found = of_gateway(world, gateway, running)
    elif (service := only_service(world, name)) is not None:
        found = of_service(world, service, running)
    elif any(matches_workload_name(name, each.name, each.namespace, each.service) for each in running.values()):
        calls = f"`meshd proxy-config routes {name}` shows the routes of its calls"
        raise ConfigError(f"{name} is a proxy that only sends requests and has no service: {calls}")
    else:
        raise unknown_name_error(world, name, namespace)
    return attrs.evolve(found, findings=_concerning(findings, found))


def _concerning(findings: Iterable[Finding], found: Description) -> tuple[dict[str, str], ...]:
    own = {f"{found.kind} {found.name}", *found.resources}
    own |= {f"Service {each.partition('.')[2].partition('.')[0]}/{each.partition('.')[0]}" for each in _hosts(found)}
    about = [each for each in findings if each.resource in own]
    return tuple(each.to_json() for each in sorted(about, key=lambda each: each.sort_key))


def _hosts(found: Description) -> tuple[str, ...]:
    return found.services if found.kind in {"workload", "gateway"} else (found.name,)


def of_service(world: MeshConfiguration, service: Service, nodes: RunningProxies) -> Description:
    """The description of a service, without the findings of its resources."""
    kind, file = _written(world, service)
    served = workloads_of_service(world, service, nodes)
    whose = tuple(each.whose for each in served)
    # If the service has no workload, the policies are those for its selector.
    meant = whose or ((PolicySubject("", service.namespace, service.selector),) if service.selector else ())
    ways = routes_to_service(world, service)
    found = Description(
        kind=kind,
        name=service.host,
        namespace=service.namespace,
        file=file,
        ports=tuple(
            PortLine(
                port.number,
                port.name,
                LOOKED_AT if port.protocol == "AUTO" else port.protocol.value,
                _target(world, service, port),
            )
            for port in service.ports
        ),
        workloads=tuple(each.line for each in served),
        endpoints=tuple(endpoints(world, service)),
        routing=routing(world, service, ways),
        routes=routes(world, ways),
        destinations=destinations(world, service),
        mutual_tls=_mutual(world, service, meant),
        authentications=policies.authentications(world, meant),
        policies=policies.policies_of(world, meant),
    )
    return attrs.evolve(found, surprises=tuple(_surprises(world, service, found, whose)))


def _target(world: MeshConfiguration, service: Service, port: Port) -> str:
    """The application ports behind a service port. Each workload may have its own."""
    listed = world.mesh.backends.get((service.host, service.namespace), ())
    own = {each.app_port for number, some in listed if number == port.number for each in some}
    return " or ".join(map(str, sorted(own))) or str(port.target)


def _written(world: MeshConfiguration, service: Service) -> tuple[str, str]:
    resource = f"Service {service.namespace}/{service.name}"
    if service.registry:
        return "Service", world.places.of(resource)
    for document in world.documents:
        own = document.kind == "ServiceEntry" and document.namespace == service.namespace
        if own and service.host in document.resource.hosts:
            return "ServiceEntry", world.places.of(str(document.key))
    return "ServiceEntry", ""


def _mutual(world: MeshConfiguration, service: Service, whose: Sequence[PolicySubject]) -> tuple[MutualLine, ...]:
    ports = {each.app_port for each in backends(world, service)}
    ports = ports or {port.target if isinstance(port.target, int) else port.number for port in service.ports}
    lines = (line for each in whose for line in policies.mutual_tls(world, each, sorted(ports)))
    return tuple(dict.fromkeys(lines))


def _surprises(
    world: MeshConfiguration, service: Service, found: Description, whose: Sequence[PolicySubject]
) -> Iterator[str]:
    if not found.workloads:
        unwell = world.mesh.unwell.get((service.host, service.namespace), "")
        if world.complete or unwell:
            yield f"the service has no available workload{f' ({unwell})' if unwell else ''}: calls get 503"
        elif service.selector:
            yield f"no known workload has its labels {', '.join(f'{key}={value}' for key, value in service.selector)}"
    elif all(each.trouble for each in found.workloads):
        yield "none of its workloads is healthy"
    yield from _refused(world, whose)
    for rule in found.destinations:
        for subset in rule.subsets:
            if not subset.workloads and found.workloads:
                labels = ", ".join(f"{key}={value}" for key, value in subset.labels.items())
                yield f"the subset {subset.name} of {rule.resource} ({labels}) has no workload: calls to it get 503"
    without = [each.name for each in found.workloads if not each.sidecar]
    if without and not service.external and policies.is_strict(found.mutual_tls):
        yield f"mutual TLS is required, but {', '.join(without)} has no sidecar for it"


def _refused(world: MeshConfiguration, whose: Sequence[PolicySubject]) -> Iterator[str]:
    said: dict[str, list[str]] = {}
    for each in whose:
        if why := policies.deny_all_reason(world, each):
            said.setdefault(why, []).append(each.name)
    for why, names in said.items():
        yield why if len(names) == len(whose) else f"{why} at {', '.join(dict.fromkeys(names))}"


def _of_workload(world: MeshConfiguration, known: KnownWorkload, nodes: RunningProxies) -> Description:
    served = workload(world, known, nodes)
    services = [
        each
        for each in world.mesh.services
        if each.selector and each.namespace == known.namespace and selects(each.selector, known.labels)
    ]
    own = known.annotations.get(APP_PORT, "")
    targets = {port.target if isinstance(port.target, int) else port.number for each in services for port in each.ports}
    ports = {int(own)} if own.isdigit() else targets
    surprises = [] if services or not world.complete else ["no service selects it"]
    return Description(
        kind="workload",
        name=f"{known.namespace}/{served.line.name}",
        namespace=known.namespace,
        file=world.places.of(str(known.document.key)) if known.document is not None else "",
        services=tuple(each.host for each in services),
        surprises=(*surprises, *_refused(world, [served.whose])),
        workloads=(served.line,),
        mutual_tls=policies.mutual_tls(world, served.whose, sorted(ports)),
        authentications=policies.authentications(world, [served.whose]),
        policies=policies.policies_of(world, [served.whose]),
    )


def of_gateway(world: MeshConfiguration, scope: ProxyAttributes, nodes: RunningProxies) -> Description:
    """A running gateway, even if no resource describes it."""
    ways = routes_of_gateway(world, scope)
    whose = PolicySubject(scope.name, scope.namespace, scope.labels, scope.name)
    return Description(
        kind="gateway",
        name=f"{scope.namespace}/{scope.name}",
        namespace=scope.namespace,
        surprises=tuple(_refused(world, [whose])),
        workloads=tuple(gateways_running(scope, nodes)),
        routing=by_document(world, ways),
        routes=routes(world, ways),
        authentications=policies.authentications(world, [whose]),
        policies=policies.policies_of(world, [whose]),
    )
