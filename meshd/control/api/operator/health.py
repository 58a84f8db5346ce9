"""``GET /v1/health``: the control plane checks its CA, its state directory, its links and the recent requests.

Operators get everything. A workload gets the results about the control plane without their details, and those about its
own requests. So ``meshd check`` works on a machine that has only joined the mesh.
"""

from __future__ import annotations

import math
import os
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.certs.x509.crypto import describe
from meshd.config.model.mesh import Mesh
from meshd.control.api.context import ApiContext
from meshd.control.audit import AuditLog
from meshd.control.ca.federation import Domains
from meshd.control.ca.signing.expiry import SigningChain, check_chain
from meshd.control.ca.signing.rotation import RootRotation
from meshd.control.graph.builder import build_graph_edges, interval
from meshd.control.graph.failures import recent_requests
from meshd.control.registry.status import troubles_of, workload_of
from meshd.control.sources.supervisor import State, Supervisor
from meshd.net.address import Address, is_loopback
from meshd.protocol.messages.health import (
    CONTROL,
    ERROR,
    OK,
    OWN_CERTIFICATE,
    OWN_STATE,
    PROXIES,
    WARNING,
    HealthResponse,
    Line,
    check_requests,
    report,
)
from meshd.protocol.messages.proxy import START_PERIOD

MIB: Final = 1024 * 1024
LOW_DISK_SPACE: Final = 16 * MIB
"""The audit log of a thousand proxies needs this in about three weeks."""
PROBE_MAX_AGE: Final = 1.0
"""Seconds for which workloads get the last result of the probes, so that many of them cause few probes."""
REPAIR_DISK: Final = "free space on its disk, or correct its permissions"


def check_console(address: Address | None, *, private: bool) -> Iterator[Line]:
    """Yield a warning if other machines can use the console without a credential."""
    if address is not None and not private and not is_loopback(address.host):
        text = (
            f"the console at {address} is open to the network: every client can read the configuration and the traffic"
        )
        hint = "start the control plane with --private-console, or with --console 127.0.0.1:15014"
        yield Line(CONTROL, WARNING, text, hint=hint)


def check_vault(problem: str) -> Line:
    """Return the line for the result of a probe of Vault."""
    if not problem:
        return Line(CONTROL, OK, "Vault is available")
    cause, hint = "does not sign", "correct the PKI engine, or the address in --vault"
    if "sealed" in problem:
        cause, hint = "is sealed", "unseal it with `vault operator unseal`"
    elif "did not respond" in problem:
        cause, hint = "does not respond", "start Vault, and check the address in --vault and the firewall"
    elif "did not prove its identity" in problem:
        cause, hint = "has a certificate that is not trusted", "renew its certificate, or correct --vault-ca"
    elif any(each in problem for each in ("permission", "credential", "invalid role")):
        cause = "does not accept the control plane"
        hint = "renew the credential of --vault-login or VAULT_TOKEN, and check its policy in Vault"
    return Line(CONTROL, ERROR, f"Vault {cause}, so the mesh's CA cannot be renewed", (problem,), hint)


def check_directory(state: Path, audit: AuditLog) -> Iterator[Line]:
    """Write to the state directory. Every certificate needs a line in the audit log there."""
    text = "the state directory cannot be written, so no certificate is issued or renewed"
    try:
        with tempfile.TemporaryFile(dir=state, buffering=0) as file:
            file.write(os.urandom(4096))
        free = shutil.disk_usage(state).free
    except OSError as error:
        yield Line(CONTROL, ERROR, text, (f"{state}: {error.strerror}",), REPAIR_DISK)
        return
    yield from report(CONTROL, ERROR, text, (audit.probe(),), REPAIR_DISK)
    if free < LOW_DISK_SPACE:
        text = "the disk of the state directory is almost full; then no certificate is issued or renewed"
        yield Line(CONTROL, WARNING, text, (f"{state}: {free // MIB} MiB are free",), "free space on this disk")


@attrs.define(eq=False)
class Health:
    """The checks of one control plane."""

    context: ApiContext
    rotation: RootRotation
    audit: AuditLog
    domains: Domains
    supervisor: Supervisor
    store: str
    """The name of the source with the configuration."""
    warnings: tuple[Line, ...] = ()
    """About the settings, only for operators."""
    vault: Callable[[], Awaitable[str]] | None = None
    """Asks Vault, and returns its problem."""
    shared_state: Callable[[], str] = str
    """Returns why the state in etcd cannot be used."""
    # All mutable state: the last result of the probes, and its time.
    _probed: tuple[Line, ...] = attrs.field(default=(), init=False)
    _probed_at: float = attrs.field(default=-math.inf, init=False)
    _probing: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    async def answer(self, identity: str) -> HealthResponse:
        """Run all checks. ``identity``: the SPIFFE ID of the workload that asks, "" for an operator."""
        context = self.context
        own = (*self._check_ca(), *await self._probe(PROBE_MAX_AGE if identity else 0.0), *self._check_links())
        traffic = await self._check_traffic(identity)
        if not identity:
            lines = (*own, *self.warnings, *self._check_proxies(), *traffic)
            return HealthResponse(context.wall_clock(), lines, tuple(self._covered()))
        problems = (attrs.evolve(line, details=()) for line in own if line.state != OK)
        silent = tuple(
            each.node.name
            for each in context.nodes.silent.rows
            if identity.endswith(f"/ns/{each.node.namespace}/sa/{each.node.service_account}")
        )
        return HealthResponse(context.wall_clock(), (*problems, *traffic), silent=silent)

    def _check_ca(self) -> Iterator[Line]:
        authority = self.context.authority
        signer, root = authority.signer, describe(authority.bundle.roots[0])[0]
        times = (signer.summary.not_before, signer.summary.not_after, signer.not_after, root.not_after)
        chain = SigningChain(authority.source.kind, *times, is_root=signer.summary.self_signed)
        yield from check_chain(chain, self.context.wall_clock())
        text = "the files of the CA cannot be used; the previous CA signs until the control plane stops"
        hint = "correct or restore the files before the next start of the control plane"
        yield from report(CONTROL, ERROR, text, (authority.problem,), hint)
        text = "the control plane cannot update its root certificates"
        yield from report(CONTROL, ERROR, text, (self.rotation.problem,), "correct this in the state directory")
        text = "proxies do not get the newest revocation lists or bans"
        yield from report(
            CONTROL, ERROR, text, authority.unsent, "correct the file, or remove bans that are not needed"
        )
        text = "a revocation list is overdue, and may lack revoked certificates"
        yield from report(CONTROL, WARNING, text, (authority.overdue,), "replace the file with a new list of the CA")

    async def _probe(self, max_age: float) -> tuple[Line, ...]:
        began = trio.current_time()
        async with self._probing:
            if self._probed_at < began - max_age:
                vault = () if self.vault is None else (check_vault(await self.vault()),)
                self._probed = (*vault, *check_directory(self.context.authority.state, self.audit))
                self._probed_at = trio.current_time()
        return self._probed

    def _check_links(self) -> Iterator[Line]:
        store: list[str] = []
        registries: list[str] = []
        for each in self.supervisor.status.values():
            late = each.state is State.WAITING and self.context.wall_clock() - each.since > START_PERIOD
            if late or each.state is State.FAILING:
                detail = f"{each.name}: {each.problem or 'it has not responded yet'}; {each.stays}"
                (store if each.name == self.store else registries).append(detail)
        text = "the configuration store cannot be read, so changes have no effect"
        yield from report(CONTROL, ERROR, text, store, "make the store of --store available; the control plane retries")
        text = "a registry or cluster cannot be read, so its instances are out of date"
        hint = "check that it runs, its address and its credential; the control plane retries"
        yield from report(CONTROL, ERROR, text, registries, hint)
        text = "the shared state in etcd cannot be used, so no certificate is issued or renewed"
        hint = "make sure that most members of the etcd run, and that it has free space"
        yield from report(CONTROL, ERROR, text, (self.shared_state(),), hint)
        text = "the roots of another trust domain cannot be fetched; the last ones stay in force"
        hint = "check its bundle endpoint, and spiffeBundleUrl in MeshConfig"
        yield from report(CONTROL, WARNING, text, (each.message for each in self.domains.findings), hint)
        text = "the webhooks of the cluster do not get the root certificates, so new pods may be refused"
        hint = "check the control plane's access to the Kubernetes API"
        yield from report(CONTROL, ERROR, text, (self.context.health.webhooks(),), hint)

    def _check_proxies(self) -> Iterator[Line]:
        text = "some proxies still use old root certificates, revocation lists or bans"
        hint = "update these proxies, or let their machines join again; `meshd check` there shows the reason"
        yield from report(PROXIES, ERROR, text, (str(self.rotation.outdated),), hint)
        for resource, text, hint in (
            (OWN_CERTIFICATE, "cannot renew their certificates", "run `meshd check` on their machines"),
            (OWN_STATE, "cannot write their state directories, which they need after a restart", REPAIR_DISK),
        ):
            problems = (
                f"{node.key.name}.{node.workload.namespace}: {each.problem}"
                for node in self.context.nodes
                for each in node.troubles.rows
                if each.resource == resource
            )
            yield from report(PROXIES, ERROR, f"some proxies {text}", problems, hint)

    def _covered(self) -> Iterator[str]:
        troubles = troubles_of(
            (f"{node.key.name}.{node.workload.namespace}", node.troubles) for node in self.context.nodes
        )
        own = (each for each in troubles if each.resource in (OWN_CERTIFICATE, OWN_STATE))
        return (each.message for each in (*self.supervisor.findings, *self.domains.findings, *own))

    async def _check_traffic(self, identity: str) -> Iterable[Line]:
        context, mesh = self.context, self.context.publisher.mesh
        accounts = context.graph.accounts
        if identity:
            own = {workload_of(node).id for node in context.nodes if node.key.spiffe_id == identity}
            accounts = tuple(each for each in accounts if each.key.source in own or each.key.target in own)
        edges = build_graph_edges(accounts, context.graph.nodes)
        targets = []
        for each in recent_requests(
            edges, mesh.by_host if isinstance(mesh, Mesh) else (), context.wall_clock(), interval(len(context.nodes))
        ):
            targets.append(each)
            await trio.lowlevel.checkpoint()
        return check_requests(targets, "meshd tap" if identity else "meshd tap --mesh")
