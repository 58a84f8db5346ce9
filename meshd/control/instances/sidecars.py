"""What the proxy of an instance tells about it, on any platform. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

import attrs

from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import service_host
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes, peer_of
from meshd.control.instances.builds import build_of_labels
from meshd.control.instances.instance import Instance, InstanceId, State, address_text, clock_text
from meshd.control.instances.reach import UNREACHABLE_HINT
from meshd.control.instances.starts import StartHistory
from meshd.control.registry.silent import SilentProxy
from meshd.control.registry.status import NodeKey
from meshd.control.sources.sidecars.tunnels import NO_GATEWAY
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.builds import BUILD, creation_time
from meshd.protocol.messages.problems import HARMLESS_FAULTS, ApplicationFault
from meshd.protocol.messages.proxy import Registration

CLOSED_HINT: Final = "check that its machine can connect to the gateway's port for tunnels; its log has the last error"
NO_GATEWAY_HINT: Final = (
    "start `meshd gateway --tunnels 15009` in the namespace istio-system, set MESHD_TUNNEL_ADDRESS in Compose, "
    "or set gateway.tunnels in Kubernetes"
)


class Proxy(NamedTuple):
    """A proxy that is registered, is silent, or has left within the last hour."""

    key: NodeKey
    workload: Workload
    scope: ProxyAttributes
    history: StartHistory = StartHistory()
    is_starting: bool = False
    is_absent: bool = False
    """Whether it is not connected, but has time to return."""
    silent: SilentProxy | None = None
    has_left: bool = False
    unreachable_reason: str = ""
    """See ``reach.py``."""


def silent_proxy(silent: SilentProxy, history: StartHistory) -> Proxy:
    """The registry keeps the last registration only for an endpoint or a pod."""
    row = silent.node
    registration = Registration(row.kind, row.service)
    unknown = Workload(row.namespace, row.service_account, row.name, registration)
    workload = next(iter((*silent.endpoint, *silent.injected)), unknown)
    name = silent.workload.name or workload.name
    scope = ProxyAttributes(namespace=row.namespace, name=name, labels=silent.labels)
    return Proxy(NodeKey(silent.spiffe_id, row.name), workload, scope, history, silent=silent)


def selecting_services(mesh: Mesh | None, namespace: str, labels: Mapping[str, str]) -> tuple[str, ...]:
    """Return the hosts of the services that select these labels, the oldest first."""
    if mesh is None:
        return ()
    candidates = mesh.serving.candidates(namespace, labels.items(), "")
    return tuple(service.host for service in candidates if selects(service.selector, labels))


def read_sidecar(instance_id: InstanceId, proxy: Proxy, mesh: Mesh | None) -> Instance:
    """Return an instance as its proxy sees it. The reader of its platform adds what the owner knows."""
    workload, labels = proxy.workload, dict(proxy.scope.labels)
    peer = peer_of(labels, workload=proxy.scope.name, namespace=workload.namespace, principal="")
    host, port = workload.place
    name = "" if workload.registration.tunnel else address_text(host, port)
    instance = Instance(
        id=instance_id,
        title=f"instance {name or workload.node}",
        namespace=workload.namespace,
        services=_services_of(workload, labels, mesh),
        workload=f"{peer.namespace}/{peer.workload}",
        build=build_of_labels(labels),
        state=State.SERVING,
        created=creation_time(labels),
        started=proxy.history.started,
        host=host,
        port=port,
        has_tunnel=workload.registration.tunnel,
        # The proxy of a pod has this word instead of a service in its name.
        machine=workload.hostname.removeprefix("sidecar."),
        version=peer.version,
        proxy=proxy.key,
        is_registered=not proxy.has_left,
        is_gateway=workload.registration.kind == "gateway",
    )
    return _with_state(instance, proxy)


def _services_of(workload: Workload, labels: Mapping[str, str], mesh: Mesh | None) -> tuple[str, ...]:
    registration = workload.registration
    hosts = []
    if registration.kind == "sidecar" and registration.service:
        hosts.append(service_host(registration.service, workload.namespace))
    if workload.serves or BUILD in labels:
        hosts += selecting_services(mesh, workload.namespace, labels)
    return tuple(dict.fromkeys(hosts))


def _with_state(instance: Instance, proxy: Proxy) -> Instance:
    registration = proxy.workload.registration
    if proxy.has_left:
        return attrs.evolve(instance, state=State.STOPPED, reason="it has left the mesh", is_present=False)
    if (silent := proxy.silent) is not None:
        name = f"{silent.node.name}.{silent.node.namespace}"
        return attrs.evolve(
            instance,
            state=State.SILENT,
            reason=f"its proxy {silent.node.name} has not reported since {clock_text(silent.since)}",
            hint=f"check its machine, and start it again, or remove it with `meshd forget {name}`",
            since=silent.listed_since,
            is_unhealthy=True,
        )
    if registration.fault is ApplicationFault.NO_TUNNEL:
        has_gateway = registration.problem != NO_GATEWAY
        state = State.STARTING if proxy.is_starting and has_gateway else State.FAILED
        hint = CLOSED_HINT if has_gateway else NO_GATEWAY_HINT
        return attrs.evolve(instance, state=state, reason=registration.problem, hint=hint, is_unhealthy=True)
    if registration.failure or not registration.healthy:
        reason = registration.failure or "the service does not respond"
        if registration.fault is ApplicationFault.NOT_PROBED:
            return attrs.evolve(instance, state=State.STARTING, reason=reason)
        state = State.STOPPED if registration.fault is ApplicationFault.STOPPED else State.FAILED
        if proxy.is_starting:
            state = State.STARTING
        hint = "start or fix the application, or correct --upstream or its probe"
        return attrs.evolve(instance, state=state, reason=reason, hint=hint, is_unhealthy=True)
    if proxy.is_absent:
        return attrs.evolve(instance, state=State.UNKNOWN, reason="its proxy is not connected")
    if registration.fault in HARMLESS_FAULTS:
        return attrs.evolve(instance, state=State.RUNNING, reason=registration.problem)
    if reason := proxy.unreachable_reason:
        return attrs.evolve(instance, state=State.FAILED, reason=reason, hint=UNREACHABLE_HINT, is_unhealthy=True)
    return instance
