"""The API for node agents: which identities the workloads of a machine may have, and their certificates and tokens.

A node agent has a certificate for its machine, not for a workload. It receives the entries of its machine as soon as
they change, and gets certificates and tokens only for these identities. The private keys are created on the machine.
The audit log records every certificate and token.
"""

from __future__ import annotations

import hashlib
import logging
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import attrs
import trio

from meshd.config.extensions.workload_identity import WorkloadIdentity
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import LIMIT_REACHED, Finding
from meshd.config.model.resource import NamedResource
from meshd.control.api.proxy.handlers import known_versions, preferred_wait, read_problems
from meshd.control.api.proxy.identities import entries_for
from meshd.control.api.requests import JSON, NO_STORE, Refusal, Request, Response, Routes, uncached_response
from meshd.control.audit import AuditLog
from meshd.control.autosave import save_json
from meshd.control.ca.authority import Authority
from meshd.control.ca.issuer import audit_certificate
from meshd.control.ca.jwt import JwtAuthority
from meshd.control.registry.status import AGENT_TIMEOUT, absent_agents
from meshd.control.state.files import load_or_set_aside
from meshd.errors import IdentityError
from meshd.net.token_bucket import Buckets, Rate
from meshd.net.writes import run_write
from meshd.protocol.messages.node import (
    MAX_NODE_ENTRIES,
    REPORT_INTERVAL,
    EntriesResponse,
    Entry,
    JwtRequest,
    WorkloadCertificate,
    WorkloadCertificates,
    WorkloadRequest,
    WorkloadRequests,
)
from meshd.protocol.messages.proxy import BUNDLE_HEADER, NodeStatus, format_of, read, write
from meshd.protocol.messages.reports import PROBLEMS_HEADER, ProblemReport
from meshd.protocol.snapshot.formats import FIRST_FORMAT, unsupported_release
from meshd.units import SECONDS

log = logging.getLogger(__name__)


SAVE_INTERVAL = 5 * SECONDS
MAX_FILE_SIZE = 16 * 1024 * 1024

Identities = tuple[NamedResource[WorkloadIdentity], ...]


CERTIFICATE_RATE = Rate(2.0, 400.0)
"""Requests by machine, each for several certificates (``MAX_CERTIFICATE_BATCH``). The agent requests each certificate
once in half a lifetime, and all of them at its start."""
TOKEN_RATE = Rate(50.0, 500.0)
"""By machine. The agent caches each token for half of its lifetime."""
MAX_WAIT = REPORT_INTERVAL
"""Only the next request shows that an agent does not hang."""
START_WAIT = 5 * SECONDS
"""How long a request waits while the control plane has not read its store yet."""
MAX_WAITING_REQUESTS = 4
"""Waiting requests of one machine. Its agent has one; more come from failed connections."""


@attrs.frozen
class EncodedWorkloadEntries:
    """The present entries of a machine, ready to send."""

    entries: tuple[Entry, ...]
    body: bytes = attrs.field(repr=False)
    version: str
    problem: str = ""
    """Which entries are missing because of the limit."""


@attrs.frozen
class KnownNodeAgent:
    """An agent that has sent requests. Times are seconds since the epoch."""

    at: float
    certificate_expiry: float
    address: str
    known: frozenset[str]
    """The versions of the entries that it has."""
    problems: ProblemReport = ProblemReport()
    release_problem: str = ""
    """Why it gets no entries; "" if its release is supported."""


@attrs.frozen
class SavedAgent:
    """One entry of the file."""

    name: str
    at: float
    certificate_expiry: float
    address: str
    known: tuple[str, ...]


@attrs.define(eq=False)
class NodeAgentApi:
    """The handlers for node agents."""

    _authority: Authority
    _tokens: JwtAuthority
    _audit: AuditLog
    _identities: Callable[[], Identities | None]
    """All WorkloadIdentity resources; None before the store was read."""
    _changed: Callable[[], trio.Event]
    """An event that is set when the identities, the roots or the revocation lists may have changed."""
    _wall_clock: Callable[[], float]
    _path: Path | None = None
    """The file for the agents that are not connected; None keeps them only in memory."""
    _saved: tuple[SavedAgent, ...] = attrs.field(default=(), init=False)
    _inputs: tuple[Identities, str, tuple[tuple[str, str], ...]] = attrs.field(default=((), "", ()), init=False)
    _encoded: dict[str, EncodedWorkloadEntries] = attrs.field(factory=dict, init=False)
    _agents: dict[str, KnownNodeAgent] = attrs.field(factory=dict, init=False)
    _certificate_rates: Buckets = attrs.field(factory=lambda: Buckets(CERTIFICATE_RATE), init=False)
    _token_rates: Buckets = attrs.field(factory=lambda: Buckets(TOKEN_RATE), init=False)
    _waiting: Counter[str] = attrs.field(factory=Counter, init=False)
    _draining: bool = attrs.field(default=False, init=False)

    @property
    def findings(self) -> tuple[Finding, ...]:
        """The findings about machines that do not get all their identities."""
        return tuple(
            Finding(LIMIT_REACHED, Level.ERROR, each.problem) for each in self._encoded.values() if each.problem
        )

    @property
    def routes(self) -> Routes:
        return {
            (b"GET", "/v1/jwks"): self.jwks,
            (b"GET", "/v1/node/entries"): self.entries,
            (b"DELETE", "/v1/node/entries"): self.leave,
            (b"POST", "/v1/node/certificates"): self.certificates,
            (b"POST", "/v1/node/jwt"): self.jwt,
        }

    def drain(self) -> None:
        """Let no more requests wait. ``changed`` wakes those that wait now."""
        self._draining = True

    def rows(self) -> tuple[NodeStatus, ...]:
        """The agents with a valid certificate, for ``proxy-status``."""
        self._prune()
        return tuple(self._row(node, self._agents[node]) for node in sorted(self._agents))

    def load(self) -> None:
        """Restore the agents that the previous process has reported as not connected. The others poll again."""
        if self._path is None:
            return
        self._saved = load_or_set_aside(self._path, tuple[SavedAgent, ...], MAX_FILE_SIZE) or ()
        for each in self._saved:
            self._agents[each.name] = KnownNodeAgent(
                each.at, each.certificate_expiry, each.address, frozenset(each.known)
            )

    async def run(self) -> None:
        """Save the agents that are not connected, until cancelled."""
        try:
            while True:
                await trio.sleep(SAVE_INTERVAL)
                if (lost := self._lost()) != self._saved:
                    await run_write(partial(self._save, lost))
        finally:
            self._save(self._lost())

    def _lost(self) -> tuple[SavedAgent, ...]:
        self._prune()
        return tuple(
            SavedAgent(node, agent.at, agent.certificate_expiry, agent.address, tuple(sorted(agent.known)))
            for node, agent in self._agents.items()
            if not self._is_connected(node)
        )

    def _save(self, lost: tuple[SavedAgent, ...]) -> None:
        if self._path is not None and lost != self._saved:
            # The next call tries again, and the state directory has its own check.
            with suppress(OSError):
                save_json(self._path, tuple[SavedAgent, ...], lost)
                self._saved = lost

    def _prune(self) -> None:
        now = self._wall_clock()
        self._agents = {node: agent for node, agent in self._agents.items() if agent.certificate_expiry > now}

    def problems(self) -> list[tuple[str, ProblemReport]]:
        """Return the connected agents with the problems of their processes."""
        return [(node, agent.problems) for node, agent in self._agents.items() if self._is_connected(node)]

    def _is_connected(self, node: str) -> bool:
        agent = self._agents.get(node)
        return agent is not None and (node in self._waiting or abs(self._wall_clock() - agent.at) <= AGENT_TIMEOUT)

    def _row(self, node: str, agent: KnownNodeAgent) -> NodeStatus:
        encoded = self._current(node)
        published = encoded.version if encoded is not None else ""
        applied = published if published in agent.known else next(iter(agent.known), "")
        reason = self._ban_reason(node) or agent.release_problem
        current = published and applied == published and not reason
        return NodeStatus(
            name=node,
            namespace="",
            service_account="",
            kind="agent",
            service="",
            address=agent.address,
            status="SYNCED" if current else "STALE" if applied else "NEVER",
            applied=applied,
            published=published,
            reason=reason,
            last_seen=self._wall_clock() if node in self._waiting else agent.at,
            certificate_expiry=agent.certificate_expiry,
            healthy=True,
            release="",
        )

    def _ban_reason(self, node: str) -> str:
        """Return why a machine gets no certificates any more, "" if it is not banned."""
        try:
            self._authority.bans.check("", node=node)
        except IdentityError as error:
            return str(error)
        return ""

    async def jwks(self, _: Request) -> Response:
        """``GET /v1/jwks``: for every client."""
        return Response(200, self._tokens.jwks.encode(), (JSON,))

    async def entries(self, request: Request) -> Response:
        """``GET /v1/node/entries``: immediately, or when they change."""
        node = self.machine_of(request)
        versions = known_versions(request.headers)
        caller, now = request.caller, self._wall_clock()
        problems = read_problems(request.headers, PROBLEMS_HEADER)
        release_problem = unsupported_release("the node agent") if format_of(request.headers) < FIRST_FORMAT else ""
        self._agents[node] = KnownNodeAgent(
            now, caller.certificate_expiry, caller.peer.host, versions, problems, release_problem
        )
        encoded = self._current(node)
        # The roots may have changed since the last response.
        bundle = (request.headers.get(BUNDLE_HEADER) or self._authority.bundle_version.encode()).decode("latin-1")
        if release_problem:
            encoded = None
        elif encoded is None:
            # The control plane has just started. A short delay is better than an error and a retry.
            encoded = await self._wait_change(node, frozenset(), bundle, START_WAIT)
        elif encoded.version in versions and (wait := preferred_wait(request.headers)):
            encoded = await self._wait_change(node, versions, bundle, min(wait, MAX_WAIT))
        if encoded is not None:
            version = encoded.version
        elif versions and bundle != self._authority.bundle_version and self._authority.may_send_bundle():
            # A ban must not wait for the store, and agents fetch the bundle only after a successful poll.
            version = min(versions)
        elif release_problem:
            raise Refusal(503, "no_configuration", release_problem, retry_after=5 * SECONDS)
        else:
            raise Refusal(503, "not_ready", "the control plane has not read its store yet", retry_after=SECONDS)
        headers = (
            (b"etag", f'"{version}"'.encode()),
            (BUNDLE_HEADER, self._authority.bundle_version.encode()),
            NO_STORE,
        )
        if encoded is None or version in versions:
            return Response(304, headers=headers)
        return Response(200, encoded.body, (JSON, *headers))

    async def leave(self, request: Request) -> Response:
        """``DELETE /v1/node/entries``: the agent stops on purpose."""
        self._agents.pop(self.machine_of(request), None)
        return Response(204, headers=())

    def forget(self, name: str) -> tuple[str, ...]:
        """Remove the agent with this name if it is not connected. Return the removed names."""
        if name not in {each.name for each in absent_agents(self.rows(), self._wall_clock())}:
            return ()
        del self._agents[name]
        return (name,)

    async def certificates(self, request: Request) -> Response:
        """``POST /v1/node/certificates``."""
        node = self.machine_of(request)
        message = read(WorkloadRequests, request.body)
        _check_rate(self._certificate_rates, node, "certificates")
        certificates = await self._authority.agreement.settle(
            lambda: tuple(self._certificate(request, node, each) for each in message.requests)
        )
        return uncached_response(write(WorkloadCertificates(certificates)))

    async def jwt(self, request: Request) -> Response:
        """``POST /v1/node/jwt``."""
        node = self.machine_of(request)
        message = read(JwtRequest, request.body)
        _check_rate(self._token_rates, node, "tokens")
        entry = self._entry(node, message.entry)
        self._authority.bans.check(entry.spiffe_id)
        token = self._tokens.sign(entry.spiffe_id, message.audiences)
        self._audit.write(
            "token_issued",
            identity=entry.spiffe_id,
            audiences=" ".join(message.audiences),
            expires=token.expires_at,
            by=f"entry {entry.name}",
            node=node,
            peer=str(request.caller.peer),
        )
        return uncached_response(write(token))

    async def _wait_change(
        self, node: str, versions: frozenset[str], bundle: str, wait: float
    ) -> EncodedWorkloadEntries | None:
        if self._waiting[node] >= MAX_WAITING_REQUESTS:
            raise Refusal(
                429, "too_many_polls", f"the agent of {node} already has several waiting requests", retry_after=SECONDS
            )
        self._waiting[node] += 1
        try:
            with trio.move_on_after(wait):
                while (encoded := self._current(node)) is None or (
                    encoded.version in versions and self._authority.bundle_version == bundle
                ):
                    if self._draining:
                        break
                    await self._changed().wait()
        finally:
            self._waiting[node] -= 1
            if not self._waiting[node]:
                del self._waiting[node]
            if node in self._agents:
                self._agents[node] = attrs.evolve(self._agents[node], at=self._wall_clock())
        return self._current(node)

    def machine_of(self, request: Request) -> str:
        """Return the machine whose agent sent the request.

        Raises:
            Refusal: the sender is not a node agent.
        """
        spiffe = request.caller.spiffe
        if spiffe is None:
            hint = "join the machine: run `meshd agent` with a token from `meshd token create --node NAME`"
            raise Refusal(401, "certificate_required", "this request needs the certificate of a node agent", hint=hint)
        if not spiffe.node:
            raise Refusal(403, "no_node", f"{spiffe} is not the identity of a node agent")
        return spiffe.node

    def _current(self, node: str) -> EncodedWorkloadEntries | None:
        identities = self._identities()
        if identities is None:
            return None
        inputs = identities, self._tokens.jwks, self._authority.federated_trust.tokens
        if inputs != self._inputs:
            self._inputs = inputs
            self._encoded.clear()
        if node not in self._encoded:
            entries, problem = entries_for(identities, self._authority.trust_domain, node), ""
            if len(entries) > MAX_NODE_ENTRIES:
                problem = (
                    f"the machine {node} has {len(entries):,} WorkloadIdentities, and the limit is {MAX_NODE_ENTRIES:,}. "
                    f"It does not get {entries[MAX_NODE_ENTRIES].name} and those after it. Name fewer machines in nodes"
                )
                log.error("a machine does not get all its identities", extra={"reason": problem})
                entries = entries[:MAX_NODE_ENTRIES]
            body = write(EntriesResponse(node, entries, *inputs[1:]))
            self._encoded[node] = EncodedWorkloadEntries(entries, body, hashlib.sha256(body).hexdigest(), problem)
        return self._encoded[node]

    def _entry(self, node: str, name: str) -> Entry:
        """Return an entry of a machine.

        Raises:
            IdentityError: it has no entry with this name.
        """
        encoded = self._current(node)
        for entry in encoded.entries if encoded is not None else ():
            if entry.name == name:
                return entry
        raise IdentityError(f"there is no WorkloadIdentity {name[:512]!r} for the machine {node!r}")

    def _certificate(self, request: Request, node: str, message: WorkloadRequest) -> WorkloadCertificate:
        peer = str(request.caller.peer)
        by = f"entry {message.entry}"
        try:
            entry = self._entry(node, message.entry)
            issued = self._authority.issue(message.csr, entry.spiffe_id, dns=entry.dns_names)
            audit_certificate(self._audit, entry.spiffe_id, issued, by=by, node=node, peer=peer)
            # A ban of a machine reads the affected certificates from the audit log. Until the log has this certificate,
            # no ban may be missed.
            self._authority.bans.check(entry.spiffe_id, node=node)
        except IdentityError as error:
            identity = str(request.caller.spiffe)
            self._audit.write("certificate_refused", identity=identity, by=by, node=node, peer=peer, why=str(error))
            return WorkloadCertificate(message.entry, refused=str(error))
        return WorkloadCertificate(message.entry, issued.chain_pem)


def _check_rate(buckets: Buckets, node: str, subject: str) -> None:
    if wait := buckets.take(node, trio.current_time()):
        raise Refusal(429, "too_many_requests", f"too many requests for {subject}", retry_after=wait)
