"""Collects what ``meshd check`` can see on one machine: its proxies, its identities, and its links to control planes."""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import attrs

from meshd.app.process.runtime import ProcessDependencies, open_dependencies
from meshd.app.proxy.discovery import find_agent
from meshd.app.state import JOINED_DIRECTORY, node_name, read_control, state_home
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity
from meshd.certs.storage import saved_identity
from meshd.certs.tls.clients import client_context
from meshd.certs.tls.contexts import Credential
from meshd.cli.cert.acme import PAGE
from meshd.cli.check.certs import certificates_of_orders, certificates_of_report
from meshd.cli.check.machine import (
    Link,
    LocalProxy,
    Machine,
    Membership,
    OldProxy,
    ProxyFinding,
    ProxyStatus,
    SelectingPolicies,
)
from meshd.cli.clients.meshes import count_processes, hot_restart_directory
from meshd.cli.clients.proxy import (
    AdminEndpoint,
    client_of,
    fetch_application_problem,
    fetch_recorded_requests,
    find_proxies,
    unready_reason,
)
from meshd.cli.clients.releases import ReleaseTooOldError, is_control_plane_too_old
from meshd.cli.clients.runner import map_concurrently
from meshd.control.health.requests import RECENT_PERIOD, SAMPLE_SIZE
from meshd.errors import StartError, link_fault_of
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Limits, Service, ServiceError, Trust
from meshd.protocol.messages.health import HealthResponse
from meshd.protocol.messages.proxy import CONTROL_PATH, NODE_HEADER
from meshd.protocol.snapshot.formats import is_too_old
from meshd.text import json_object

LIMITS: Final = Limits(connect=4.0, answer=8.0, total=8.0, tries=1)
"""Seconds. Nagios waits 10 seconds for a plugin, and a control plane may wait 3 seconds for Vault."""


@attrs.frozen
class _Listener:
    name: str = ""


@attrs.frozen
class _Listeners:
    listeners: tuple[_Listener, ...] = ()


async def inspect_machine(now: float, *, links: bool) -> Machine:
    """Ask all proxies of this user. ``links``: also ask the control planes, with the identities of this machine."""
    hanging: list[int] = []
    directory = hot_restart_directory(os.environ)
    async with open_dependencies() as deps:
        try:
            running = await find_proxies((), directory, hanging.append)
        except StartError:
            running = ()
        supported = [proxy for proxy in running if not is_too_old(proxy.release)]
        too_old = [proxy for proxy in running if is_too_old(proxy.release)]
        proxies = await map_concurrently(supported, lambda proxy: _inspect_proxy(deps, proxy, now))
        processes = count_processes(directory)
        agent = find_agent(os.environ)
        machine = Machine(
            proxies,
            tuple(sorted(hanging)),
            unseen=max(0, processes - len(running) - len(hanging)),
            too_old=tuple(OldProxy(str(proxy), proxy.node, proxy.release) for proxy in too_old),
            agent=agent,
            agent_problem=_probe_socket(agent) if agent else "",
            # The names of all local proxies contain this part: ".HOST.".
            host=node_name(deps.hostname, "", "", 0).removeprefix("sidecar").removesuffix("0"),
        )
        return await _inspect_links(deps, machine, now) if links else machine


def problem_kind_of(error: BaseException) -> str:
    """Return the ``LinkFault`` of a failed request, from the control plane's response or from the connection; or ""."""
    cause = error if isinstance(error, ServiceError) else error.__cause__
    if isinstance(cause, ServiceError) and cause.status:
        return str((json_object(cause.body) or {}).get("fault") or "")
    return link_fault_of(error) or ""


def _probe_socket(path: str) -> str:
    try:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(LIMITS.connect)
            sock.connect(path)
    except OSError as error:
        return f"{path}: {error.strerror or error}"
    return ""


async def _inspect_proxy(deps: ProcessDependencies, proxy: AdminEndpoint, now: float) -> LocalProxy:
    """Only a standalone proxy has findings, and only a sidecar has an application."""
    state = LocalProxy(str(proxy), f"{proxy.node}.{proxy.namespace}")
    async with client_of(deps, proxy) as client:
        try:
            await client.request("GET", "ready")
        except ServiceError as error:
            state = attrs.evolve(state, unready=unready_reason(error))
            if not error.status:
                return state
        with suppress(ServiceError):
            state = attrs.evolve(state, status=await client.fetch_json(ProxyStatus, "status"))
        with suppress(ServiceError):
            state = attrs.evolve(state, findings=await client.fetch_json(tuple[ProxyFinding, ...], "findings"))
            state = attrs.evolve(state, policies=await client.fetch_json(SelectingPolicies, "policies"))
        if proxy.kind == "gateway" and state.findings is not None:
            with suppress(ServiceError):
                state = attrs.evolve(state, standalone_ports=await _fetch_ports(client))
        with suppress(ServiceError):
            application = await fetch_application_problem(client)
            state = attrs.evolve(state, application=application.text, application_fault=application.fault)
        with suppress(ServiceError):
            recorded = await fetch_recorded_requests(
                client, {"since": f"-{RECENT_PERIOD:.0f}", "limit": str(10 * SAMPLE_SIZE)}
            )
            state = attrs.evolve(state, requests=recorded.requests)
        with suppress(ServiceError):
            state = await _with_certificates(client, state, proxy.namespace, now)
    return state


async def _fetch_ports(client: ServiceClient) -> frozenset[int]:
    """The ports in a gateway's configuration. A listener's name ends with its port, as in Istio."""
    page = await client.fetch_json(_Listeners, "listeners?format=json")
    numbers = (listener.name.rpartition("_")[2] for listener in page.listeners)
    return frozenset(int(number) for number in numbers if number.isdigit())


async def _with_certificates(client: ServiceClient, state: LocalProxy, namespace: str, now: float) -> LocalProxy:
    report = state.status.certificates
    served = [*certificates_of_report(report, state.name, namespace, now)]
    with suppress(ServiceError):
        orders = (await client.request("GET", PAGE)).body
        served += certificates_of_orders(orders, report, state.name, now)
    return attrs.evolve(state, identity=state.status.identity, roots=state.status.roots, served=tuple(served))


async def _inspect_links(deps: ProcessDependencies, machine: Machine, now: float) -> Machine:
    members = _memberships(machine, os.environ)
    # A running proxy has the newest roots, or else the one with the newest certificate.
    roots = {
        address: (each.identity.spiffe_id, each.identity.bundle_pem)
        for each in sorted(members, key=lambda each: each.identity.not_after)
        for address in each.addresses
    }
    for proxy in machine.proxies:
        for address in proxy.agent.control_planes if proxy.agent is not None and proxy.roots else ():
            roots[address] = proxy.identity, proxy.roots

    async def probe_link(address: str) -> Link:
        try:
            with closing(_client(deps, address, *roots[address])) as client:
                await client.request("GET", "bundle")
                if await is_control_plane_too_old(client):
                    return Link(address, ReleaseTooOldError(client.name).problem, is_too_old=True)
        except ServiceError as error:
            return Link(address, str(error), problem_kind_of(error))
        return Link(address)

    links = await map_concurrently(sorted(roots), probe_link)
    working = [link.address for link in links if not link.problem]

    async def fetch(member: Membership) -> Membership:
        identity, address = member.identity, next((each for each in member.addresses if each in working), "")
        if not address or identity.not_after <= now:
            return member
        credential = Credential(identity.chain_pem, identity.key_pem)
        try:
            with closing(_client(deps, address, *roots[address], credential=credential, node=member.node)) as client:
                health = await client.fetch_json(HealthResponse, "health")
        except ServiceError as error:
            return attrs.evolve(member, problem=str(error), problem_kind=problem_kind_of(error))
        return attrs.evolve(member, health=health, clock_offset=deps.wall_clock() - health.at)

    return attrs.evolve(machine, links=links, members=await map_concurrently(members, fetch))


def _client(
    deps: ProcessDependencies,
    address: str,
    identity: str,
    roots: str,
    *,
    credential: Credential | None = None,
    node: str = "",
) -> ServiceClient:
    trust = Trust(roots, f"spiffe://{SpiffeId.parse(identity).trust_domain}{CONTROL_PATH}", credential)
    url, headers = f"https://{address}", ((NODE_HEADER.decode(), node),) if node else ()
    service = Service(f"the control plane at {url}", f"{url}/v1/", headers, trust, LIMITS)
    return ServiceClient(service, client_context(deps))


def _memberships(machine: Machine, environ: Mapping[str, str]) -> tuple[Membership, ...]:
    """The identities of running proxies, of ``meshd join`` and of the node agent, each with its newest certificate."""
    home = state_home(environ)
    stored = _glob(home, f"{JOINED_DIRECTORY}/*") + ([home / "agent"] if machine.agent else [])
    running = [
        Membership(identity, agent.control_planes, node=agent.node)
        for proxy in machine.proxies
        if (agent := proxy.agent) is not None and agent.state and (identity := _read_identity(Path(agent.state)))
    ]
    joined = list(filter(None, map(_read_membership, stored)))
    # A new proxy also starts with the renewed certificate of a stopped one.
    stopped = filter(None, map(_read_membership, _glob(home, "sidecar/*") + _glob(home, "gateway/*")))
    newest = {each.key: each for each in sorted((*joined, *stopped), key=lambda each: each.identity.not_after)}
    members = {each.key: attrs.evolve(each, identity=newest[each.key].identity) for each in joined}
    members |= {each.key: each for each in running}
    return tuple(members[key] for key in sorted(members))


def _glob(directory: Path, pattern: str) -> list[Path]:
    try:
        return sorted(directory.glob(pattern))
    except OSError:
        return []


def _read_membership(directory: Path) -> Membership | None:
    with suppress(StartError):
        if (identity := _read_identity(directory)) and (access := read_control(directory)):
            return Membership(identity, tuple(map(str, access.addresses)), str(directory))
    return None


def _read_identity(directory: Path) -> Identity | None:
    try:
        return saved_identity(directory)
    except OSError:
        return None
