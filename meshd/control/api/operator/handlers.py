"""Handlers of operators' requests: proxies and their configuration, join tokens, and the routes of the other operator APIs."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial

import trio

from meshd.config.kinds.conversion import suggestion
from meshd.config.model.discovery.localities import CLUSTER
from meshd.config.model.secrets import place_of
from meshd.control.api.context import ApiContext
from meshd.control.api.operator.bans import BanQuestions
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.proxy.handlers import JSON, Answer, Handler, Request
from meshd.control.api.served_certs import ServerCertificates, ServingProxy, certificate_statuses
from meshd.control.ca.issuer import Refusal
from meshd.control.ca.tokens import DEFAULT_TTL, Token
from meshd.control.quotas.api import QuotaQuestions
from meshd.control.registry.status import AS_MEANT, Node, absent_agents, ejecting, starting
from meshd.control.store.api import ChangeQuestions, RolloutWaiter
from meshd.errors import ConfigError
from meshd.protocol.messages.operator import (
    ConfigurationRequest,
    ConfigurationResponse,
    OperatorResponse,
    RevokeRequest,
    TokenRequest,
    TokenResponse,
    TokenRow,
    TokensResponse,
)
from meshd.protocol.messages.proxy import (
    Behind,
    ForgetRequest,
    ForgetResponse,
    NodesResponse,
    Placed,
    Registered,
    RegistrationsResponse,
    Unwell,
    read,
    write,
)
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.root import Snapshot

# Shows operators the configuration of a proxy.

MOST_NAMED_PROXIES = 10


def configuration(parts: ApiContext, body: bytes) -> Answer:
    """``POST /v1/configuration``.

    Raises:
        Refusal: the proxy does not exist, or has no configuration.
    """
    try:
        wanted = read(ConfigurationRequest, body).proxy
    except ConfigError as error:
        raise Refusal(400, "bad_request", str(error)) from error
    try:
        published = parts.publisher.current(_named(parts, wanted).scope)
        if published is None:
            raise Refusal(503, "not_ready", "the control plane has no configuration yet", retry_after=1.0)
        snapshot = decode(published.manifest, published.parts.__getitem__)
    except ConfigError as error:
        raise Refusal(
            400, "no_configuration", f"the control plane cannot make a configuration for {wanted}: {error}"
        ) from error
    plain = Codecs().of(Snapshot).write(snapshot)
    return Answer(200, write(ConfigurationResponse(json.dumps(plain))), (JSON, (b"cache-control", b"no-store")))


def _named(parts: ApiContext, wanted: str) -> Node:
    known = {f"{node.key.name}.{node.workload.namespace}": node for node in parts.nodes}
    # Machine names can be long. A prefix is sufficient if it matches only one proxy.
    starts = (f"{wanted}.", wanted) if wanted else ()
    like = next(filter(None, ([name for name in known if name.startswith(start)] for start in starts)), [])
    like = [wanted] if wanted in known else like or [name for name, node in known.items() if node.is_named(wanted)]
    if len(like) == 1:
        return known[like[0]]
    if like:
        raise Refusal(
            400,
            "several_proxies",
            f"{wanted!r} matches several proxies: {', '.join(sorted(like)[:MOST_NAMED_PROXIES])}. Use a longer name",
        )
    hint = suggestion(wanted, known) or "; `meshd proxy-status` lists all proxies"
    raise Refusal(400, "no_proxy", f"there is no proxy {wanted[:200]!r}{hint}")


# The part of the control plane's API (15012) for operators.

Answering = Callable[[Request, Operator], Awaitable[Answer]]
MOST_TOLD = 20
"""The highest number of names in one message."""


class OperatorApiHandlers:
    """The handlers for operators. Created by the API."""

    def __init__(
        self, parts: ApiContext, version_of: Callable[[Node], str], graph: Callable[[str], Awaitable[Answer]]
    ) -> None:
        self._parts = parts
        self._graph_of = graph
        self._version_of = version_of
        self.quotas = QuotaQuestions(parts.bank, parts.record)
        self.changes = _about_changes(parts, version_of)
        self.handlers: Mapping[tuple[bytes, str], Handler] = {
            (b"GET", "/v1/operator"): self._for(Role.VIEWER, "see their role", self._operator),
            (b"GET", "/v1/nodes"): self._for(Role.VIEWER, "list the proxies", self._nodes),
            (b"GET", "/v1/health"): self._health,
            (b"GET", "/v1/graph"): self._for(Role.VIEWER, "see the service graph", self._graph),
            (b"POST", "/v1/explain"): self._for(Role.VIEWER, "explain requests", self._explain),
            (b"POST", "/v1/describe"): self._for(Role.VIEWER, "describe services", self._explain),
            (b"POST", "/v1/configuration"): self._for(
                Role.VIEWER, "see the configuration of proxies", self._configuration
            ),
            (b"GET", "/v1/findings"): self._for(Role.VIEWER, "see the findings", self._findings),
            (b"GET", "/v1/certificates"): self._for(Role.VIEWER, "see the certificates", self._certificates),
            (b"GET", "/v1/registrations"): self._for(Role.VIEWER, "list registrations", self._registrations),
            (b"POST", "/v1/forget"): self._for(Role.EDITOR, "remove services", self._forget),
            (b"GET", "/v1/tokens"): self._for(Role.ADMIN, "list join tokens", self._tokens),
            (b"POST", "/v1/tokens"): self._for(Role.ADMIN, "create join tokens", self._make_token),
            (b"POST", "/v1/tokens/revoke"): self._for(Role.ADMIN, "revoke join tokens", self._revoke_token),
            **BanQuestions(parts).handlers(self._for),
            **self.quotas.handlers(self._for),
            **(self.changes.handlers(self._for) if self.changes is not None else {}),
        }

    def _for(self, role: Role, what: str, answer: Answering) -> Handler:
        """Restrict a handler to operators with this role."""

        async def handle(request: Request) -> Answer:
            return await answer(request, self._parts.access.require(request.caller, role, what))

        return handle

    async def _operator(self, _: Request, operator: Operator) -> Answer:
        return Answer(200, write(OperatorResponse(operator.name, operator.role.word)))

    async def _nodes(self, _: Request, __: Operator) -> Answer:
        return Answer(200, write(self.nodes_response()))

    async def _health(self, request: Request) -> Answer:
        caller = request.caller
        identity = str(caller.spiffe) if caller.spiffe is not None and not caller.bearer else ""
        if not identity:
            self._parts.access.require(caller, Role.VIEWER, "check the mesh")
        return Answer(200, write(await self._parts.health.answer(identity)))

    async def _graph(self, request: Request, _: Operator) -> Answer:
        return await self._graph_of(request.query)

    async def _explain(self, request: Request, _: Operator) -> Answer:
        return await handle_explain_request(self._parts, request.body)

    async def _configuration(self, request: Request, _: Operator) -> Answer:
        return configuration(self._parts, request.body)

    def nodes_response(self) -> NodesResponse:
        """Return all proxies as rows of ``proxy-status``."""
        nodes, agents = self._parts.nodes, self._parts.machines()
        return NodesResponse(
            (*nodes.rows(self._version_of), *agents),
            tuple(self._behind()),
            self._parts.gone(),
            tuple(self._unwell()),
            ejecting(nodes, trio.current_time()),
            nodes.silent.rows,
            tuple(self._placed()),
            (*nodes.absent(), *absent_agents(agents, self._parts.wall_clock())),
            certificate_statuses(self._serving(), self._parts.wall_clock()),
            starting=starting(nodes, trio.current_time()),
        )

    def _serving(self) -> Iterator[ServingProxy]:
        """Yield the proxies that serve certificates of Secrets or files."""
        away = {(each.name, each.namespace, each.service_account) for each in self._parts.nodes.absent()}
        for node in self._parts.nodes:
            namespace = node.workload.namespace
            servers = () if (node.key.name, namespace, node.workload.service_account) in away else self._servers(node)
            if servers:
                yield ServingProxy(
                    f"{node.key.name}.{namespace}",
                    servers,
                    partial(self._parts.secrets, node.scope),
                    partial(_place, namespace),
                    node.files.rows,
                )

    def _servers(self, node: Node) -> tuple[ServerCertificates, ...]:
        try:
            published = self._parts.publisher.current(node.scope)
        except ConfigError:
            return ()
        return () if published is None else published.servers

    def _behind(self) -> Iterator[Behind]:
        for node in self._parts.nodes:
            standing = self._parts.standing(node)
            if standing != AS_MEANT:
                workload = node.workload
                named = (node.key.name, workload.namespace, workload.service_account)
                yield Behind(*named, standing.left_out, standing.held_back)

    def _unwell(self) -> Iterator[Unwell]:
        for each in self._parts.nodes.workloads:
            if trouble := "; ".join(filter(None, (each.registration.trouble, each.refused))):
                yield Unwell(each.node, each.namespace, each.service_account, trouble)

    def _placed(self) -> Iterator[Placed]:
        for each in self._parts.nodes.workloads:
            if cluster := dict(each.registration.labels).get(CLUSTER, ""):
                yield Placed(each.node, each.namespace, each.service_account, cluster)

    async def _findings(self, _: Request, __: Operator) -> Answer:
        return found(self._parts)

    async def _certificates(self, _: Request, __: Operator) -> Answer:
        return ordered_certificates(self._parts)

    async def _registrations(self, _: Request, __: Operator) -> Answer:
        found = (
            Registered(each.namespace, each.service_account, each.node, each.registration, each.home)
            for each in self._parts.nodes.workloads
        )
        return Answer(200, write(RegistrationsResponse(self._parts.store, tuple(found))))

    async def _forget(self, request: Request, operator: Operator) -> Answer:
        asked = read(ForgetRequest, request.body)
        gone, silent = self._parts.gone(), self._parts.nodes.silent
        known = (*gone, *(f"{each.node.name}.{each.node.namespace}" for each in silent.rows))[:MOST_TOLD]
        self._parts.record("service_forgotten", by=operator.name, service=asked.service, namespace=asked.namespace)
        host = self._parts.forget(asked.service, asked.namespace)
        proxies = silent.forget(asked.service, asked.namespace)
        if not host and not proxies and self._parts.nodes.may_return(asked.service):
            wait = f"try again in {self._parts.nodes.limits.ttl:.0f} seconds"
            raise Refusal(400, "not_gone", f"{asked.service} is not connected, but it may be restarting; {wait}")
        if not host and not proxies:
            there = f"the removable ones are: {', '.join(known)}" if known else "there is none to remove now"
            raise Refusal(400, "not_gone", f"{asked.service} is not a stopped service or proxy; {there}")
        return Answer(200, write(ForgetResponse(host, proxies[:MOST_TOLD])))

    async def _tokens(self, _: Request, __: Operator) -> Answer:
        now = self._parts.wall_clock()
        return Answer(200, write(TokensResponse(tuple(_row(token, now) for token in self._parts.tokens.list()))))

    async def _make_token(self, request: Request, operator: Operator) -> Answer:
        asked = read(TokenRequest, request.body)
        ttl = float(asked.ttl) or DEFAULT_TTL
        namespace = "" if asked.node and not asked.service_account else asked.namespace

        def make() -> tuple[TokenRow, str]:
            token, secret = self._parts.tokens.create(namespace, asked.service_account, ttl=ttl, node=asked.node)
            row = _row(token, token.created)
            # Write the audit log before the token is sent. A token that was never sent does no harm.
            self._parts.record("token_created", by=operator.name, token=token.id, identity=row.identity)
            return row, secret

        row, secret = await self._parts.authority.agreement.settle(make)
        response = TokenResponse(secret, row, self._parts.authority.pin)
        return Answer(200, write(response), (JSON, (b"cache-control", b"no-store")))

    async def _revoke_token(self, request: Request, operator: Operator) -> Answer:
        asked = read(RevokeRequest, request.body)

        def revoke() -> None:
            self._parts.record("token_revoked", by=operator.name, token=asked.id)
            if not self._parts.tokens.revoke(asked.id):
                raise Refusal(400, "no_token", f"there is no join token with the ID {asked.id[:32]!r}")

        await self._parts.authority.agreement.settle(revoke)
        return await self._tokens(request, operator)


def _place(namespace: str, name: str) -> str:
    """Return the namespace and name of a Secret for operators."""
    return "/".join(place_of(name, namespace) or (name,))


def _about_changes(parts: ApiContext, version_of: Callable[[Node], str]) -> ChangeQuestions | None:
    if parts.changing is None:
        return None
    chronicle, settled = parts.changing.chronicle, parts.changing.ground.settled
    return ChangeQuestions(parts.changing, RolloutWaiter(chronicle, parts.nodes, version_of, parts.standing, settled))


def _row(token: Token, now: float) -> TokenRow:
    return TokenRow(token.id, token.identity, token.expires, token.state(now))


def ordered_certificates(parts: ApiContext) -> Answer:
    """Return the certificates that the control plane orders itself: a list of rows for operators."""
    return Answer(200, json.dumps([dict(row) for row in parts.ordered.rows()]).encode())


def found(parts: ApiContext) -> Answer:
    """Return all findings about the present configuration, the worst first."""
    findings = sorted(parts.findings(), key=lambda finding: finding.sort_key)
    body = json.dumps([finding.to_json() for finding in findings]).encode()
    return Answer(200, body, (JSON, (b"cache-control", b"no-store")))


async def handle_explain_request(parts: ApiContext, body: bytes) -> Answer:
    """Explain requests or describe services.

    Raises:
        Refusal: the question is invalid, or the control plane is not ready.
    """
    if parts.explain is None:
        raise Refusal(404, "not_found", "this control plane does not support explanations")
    try:
        return Answer(200, await parts.explain(body), (JSON, (b"cache-control", b"no-store")))
    except ConfigError as error:
        raise Refusal(400, "bad_request", str(error)) from error
