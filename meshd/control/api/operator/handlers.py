"""Handlers of operators' requests: proxies and their configuration, join tokens, and the routes of the other operator APIs."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator
from functools import partial

import attrs
import trio

from meshd.config.kinds.conversion import suggestion
from meshd.config.model.discovery.localities import CLUSTER
from meshd.config.model.hosts import (
    POD_SUFFIXES,
    matches_pod_of_proxy,
    matches_proxy_name,
    service_aliases,
    service_host,
)
from meshd.config.model.mesh import Mesh
from meshd.control.api.context import ApiContext, ListNodes
from meshd.control.api.operator.bans import BanApi
from meshd.control.api.operator.roles import Operator, OperatorHandler, Role
from meshd.control.api.operator.serving import gateway_nodes, serving_proxies, unserved_gateways
from meshd.control.api.requests import Handler, Refusal, Request, Response, Routes, uncached_response
from meshd.control.api.served_certs import MAX_LISTED_CERTIFICATES, CertificateJudge
from meshd.control.ca.last_keys import LastKey
from meshd.control.ca.tokens import DEFAULT_TTL, Token
from meshd.control.health.notifications.receiver import PostFailed
from meshd.control.instances.summary import instance_statuses
from meshd.control.publisher import STALE_TIMEOUT
from meshd.control.quotas.api import QuotaUsageApi
from meshd.control.registry.status import (
    Node,
    NodeKey,
    absent_agents,
    ejection_counts,
    named_nodes,
    starting_proxies,
    stuck_proxies,
)
from meshd.control.store.api import ChangeApi
from meshd.control.store.waiting import RolloutWaiter, WaitFacts
from meshd.errors import ConfigError, MeshdError
from meshd.masking import mask_data
from meshd.protocol.messages.operator import (
    ConfigurationRequest,
    ConfigurationResponse,
    NotificationTest,
    OperatorResponse,
    OrderHosts,
    RevokeRequest,
    TokenRequest,
    TokenResponse,
    TokenRow,
    TokensResponse,
)
from meshd.protocol.messages.problems import ApplicationFault
from meshd.protocol.messages.proxy import (
    ClusterNode,
    ForgetRequest,
    ForgetResponse,
    LaggingNode,
    NodesResponse,
    RegisteredWorkload,
    RegistrationsResponse,
    UnhealthyNode,
    read,
    write,
)
from meshd.protocol.snapshot.codec import cached_codec
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.root import Snapshot

MAX_LISTED_PROXIES = 10

MAX_LISTED_NAMES = 20
"""The highest number of names in one message."""


async def show_configuration(context: ApiContext, request: Request) -> Response:
    """``POST /v1/configuration``.

    Raises:
        ConfigError: the request is invalid.
        Refusal: the proxy does not exist, or has no configuration.
    """
    wanted = read(ConfigurationRequest, request.body).proxy
    node = find_connected_proxy(context, wanted)
    try:
        published = await context.publisher.latest(node.scope, ())
        if published is None:
            raise Refusal(503, "not_ready", "the control plane has no configuration yet", retry_after=1.0)
        snapshot = decode(published.manifest, published.parts.__getitem__)
    except ConfigError as error:
        raise Refusal(
            400, "no_configuration", f"the control plane cannot compile the configuration for {wanted}: {error}"
        ) from error
    dump = cached_codec(Snapshot).write(snapshot if published.packed is None else published.packed.unpack(snapshot))
    return uncached_response(write(ConfigurationResponse(json.dumps(mask_data(dump)))))


def find_connected_proxy(context: ApiContext, wanted: str) -> Node:
    """As ``find_proxy``, but a proxy of another control plane raises the Refusal ``elsewhere``."""
    node = find_proxy(context, wanted)
    if context.nodes.get(node.key) is None:
        raise Refusal(503, "elsewhere", f"{node.key.name} is connected to another control plane", retry_after=1.0)
    return node


def _preferred_pods(wanted: str, nodes: list[Node]) -> list[Node]:
    """As in kubectl, the namespace is ``default`` if several have the name, and a Deployment means one of its pods."""
    is_owner = bool(POD_SUFFIXES.get(wanted.partition("/")[0]))
    pods = [each for each in nodes if matches_pod_of_proxy(wanted, each.key.name, each.workload.namespace)]
    if not (pods or is_owner):
        return nodes
    pods = pods or nodes
    pods = [each for each in pods if each.workload.namespace == "default"] or pods
    if is_owner and len({each.workload.namespace for each in pods}) == 1:
        return [min(pods, key=lambda each: (bool(each.lost_at), each.full_name))]
    return pods


def find_proxy(context: ApiContext, wanted: str) -> Node:
    """Return the proxy of the mesh that an operator means. Raises Refusal if there is none, or several."""
    nodes = {node.full_name: node for node in (*context.nodes.local_and_remote, *context.nodes.intercepts)}
    # Machine names can be long. A prefix is sufficient if it matches only one proxy.
    starts = (f"{wanted}.", wanted) if wanted else ()
    matches = next(filter(None, ([name for name in nodes if name.startswith(start)] for start in starts)), [])
    matches = (
        [wanted] if wanted in nodes else matches or [node.full_name for node in named_nodes(wanted, nodes.values())]
    )
    matches = [node.full_name for node in _preferred_pods(wanted, [nodes[name] for name in matches])]
    if len(matches) == 1:
        return nodes[matches[0]]
    if matches:
        raise Refusal(
            400,
            "several_proxies",
            f"{wanted!r} matches several proxies: {', '.join(sorted(matches)[:MAX_LISTED_PROXIES])}. Use a longer name",
        )
    hint = suggestion(wanted, nodes) or "; `meshd proxy-status` lists all proxies"
    raise Refusal(400, "no_proxy", f"there is no proxy {wanted[:200]!r}{hint}")


class OperatorApiHandlers:
    """The handlers for operators."""

    def __init__(
        self,
        context: ApiContext,
        version_of: Callable[[Node], str],
        graph: Callable[[str], Awaitable[Response]],
        list_nodes: ListNodes,
    ) -> None:
        self._context = context
        self._version_of = version_of
        self._list_nodes = list_nodes
        self._judge = CertificateJudge()
        self.quotas = QuotaUsageApi(context.counters, context.audit.write, context.calls.secret_names)
        self.changes = _change_api(context, version_of)
        explain = partial(handle_explain_request, context, list_nodes)

        def for_viewers(action: str, handler: Handler) -> Handler:
            return self._restrict(Role.VIEWER, action, lambda request, _: handler(request))

        self.handlers: Routes = {
            (b"GET", "/v1/operator"): self._restrict(Role.VIEWER, "see their role", self._operator),
            (b"GET", "/v1/nodes"): self._restrict(Role.VIEWER, "list the proxies", self._nodes),
            (b"GET", "/v1/graph"): for_viewers("see the service graph", lambda request: graph(request.query)),
            (b"POST", "/v1/explain"): for_viewers("explain requests", lambda request: explain(request.body)),
            (b"POST", "/v1/describe"): for_viewers("describe services", lambda request: explain(request.body)),
            (b"POST", "/v1/configuration"): for_viewers(
                "see the configuration of proxies", partial(show_configuration, context)
            ),
            (b"GET", "/v1/findings"): for_viewers("see the findings", partial(list_findings, context)),
            (b"GET", "/v1/certificates"): for_viewers("see the certificates", lambda _: ordered_certificates(context)),
            (b"POST", "/v1/certificates/retry"): self._restrict(Role.EDITOR, "retry orders", self._retry_orders),
            (b"GET", "/v1/registrations"): self._restrict(Role.VIEWER, "list registrations", self._registrations),
            (b"POST", "/v1/forget"): self._restrict(Role.EDITOR, "remove services", self._forget),
            (b"POST", "/v1/notifications/test"): self._restrict(Role.EDITOR, "send test messages", self._test_receiver),
            (b"GET", "/v1/tokens"): self._restrict(Role.ADMIN, "list join tokens", self._tokens),
            (b"POST", "/v1/tokens"): self._restrict(Role.ADMIN, "create join tokens", self._create_token),
            (b"POST", "/v1/tokens/revoke"): self._restrict(Role.ADMIN, "revoke join tokens", self._revoke_token),
            **BanApi(context).handlers(self._restrict),
            **self.quotas.handlers(self._restrict),
            **self.changes.handlers(self._restrict),
            **{
                route: handler
                for feature in context.features
                for route, handler in feature.operator_routes(self._restrict).items()
            },
        }

    def _restrict(self, role: Role, action: str, handler: OperatorHandler) -> Handler:

        async def handle(request: Request) -> Response:
            return await handler(request, self._context.access.require(request.caller, role, action))

        return handle

    async def _operator(self, _: Request, operator: Operator) -> Response:
        return Response(200, write(OperatorResponse(operator.name, operator.role.word)))

    async def _test_receiver(self, request: Request, operator: Operator) -> Response:
        message = read(NotificationTest, request.body)
        if self._context.notifier is None:
            raise Refusal(
                400, "bad_request", "this control plane has no webhook: start it with --notify or --notify-file"
            )
        try:
            await self._context.notifier.send_test(operator.name)
        except PostFailed as error:
            raise Refusal(400, "not_delivered", f"the test message was not delivered: {error}") from error
        return uncached_response(write(message))

    async def _nodes(self, _: Request, __: Operator) -> Response:
        return Response(200, write(await self.current_nodes()))

    async def current_nodes(self) -> NodesResponse:
        """As ``nodes_response``, after a short wait for the compiler."""
        with trio.move_on_after(STALE_TIMEOUT):
            await self._context.publisher.catch_up(node.scope for node in self._context.nodes)
        return self.nodes_response()

    def nodes_response(self) -> NodesResponse:
        """Return all proxies as rows of ``proxy-status``."""
        context = self._context
        nodes, agents = context.nodes, context.agents.rows()
        certificates = self._judge.statuses(
            serving_proxies(context.publisher, context.secrets, nodes.connected()),
            context.wall_clock(),
            context.ordered.all_rows(),
        )
        gone, unserved = context.services.gone_hosts(), unserved_gateways(context.publisher.mesh, nodes)
        return NodesResponse(
            (*nodes.rows(self._version_of), *agents),
            tuple(self._lagging_nodes()),
            gone,
            tuple(self._unhealthy_nodes()),
            ejection_counts(nodes, trio.current_time()),
            nodes.silent.rows,
            tuple(self._cluster_nodes()),
            (*nodes.absent(), *absent_agents(agents, context.wall_clock(), expected=nodes.has_just_resumed())),
            certificates[:MAX_LISTED_CERTIFICATES],
            more_certificates=len(certificates[MAX_LISTED_CERTIFICATES:]),
            unserved=unserved.descriptions,
            unserved_ports=unserved.ports,
            gateways=tuple(gateway_nodes(nodes)),
            starting=starting_proxies(nodes, trio.current_time()),
            stuck=stuck_proxies(nodes, trio.current_time()),
            instances=instance_statuses(context.inventory.all()),
            containers=context.inventory.gone_containers(gone),
        )

    def _lagging_nodes(self) -> Iterator[LaggingNode]:
        for node in self._context.nodes:
            deviation = self._context.publisher.deviation(node.scope)
            if deviation.left_out or deviation.held_back:
                yield LaggingNode(*node.row_key, deviation.left_out, deviation.held_back)

    def _unhealthy_nodes(self) -> Iterator[UnhealthyNode]:
        for each in self._context.nodes.workloads:
            if each.is_intercept:
                continue
            if problem := "; ".join(filter(None, (each.registration.failure, each.refused))):
                fault = each.registration.fault
                if each.refused or fault is None:
                    fault = ApplicationFault.UNHEALTHY
                yield UnhealthyNode(each.node, each.namespace, each.service_account, problem, fault.value)

    def _cluster_nodes(self) -> Iterator[ClusterNode]:
        for each in self._context.nodes.workloads:
            if cluster := dict(each.registration.labels).get(CLUSTER, ""):
                yield ClusterNode(each.node, each.namespace, each.service_account, cluster)

    async def _registrations(self, _: Request, __: Operator) -> Response:
        workloads = (
            RegisteredWorkload(each.namespace, each.service_account, each.node, each.registration, each.home)
            for each in self._context.nodes.workloads
        )
        return Response(200, write(RegistrationsResponse(self._context.store, tuple(workloads))))

    async def _retry_orders(self, request: Request, _: Operator) -> Response:
        acme, hosts = self._context.ordered.acme, read(OrderHosts, request.body).hosts
        return Response(200, write(OrderHosts(acme.retry(hosts) if acme else ())))

    async def _forget(self, request: Request, operator: Operator) -> Response:
        message = read(ForgetRequest, request.body)
        gone, silent = self._context.services.gone_hosts(), self._context.nodes.silent
        lost = (each.name for each in self._context.peers.lost)
        names = (*lost, *gone, *(f"{each.node.name}.{each.node.namespace}" for each in silent.rows))[:MAX_LISTED_NAMES]
        self._context.audit.write(
            "service_forgotten", by=operator.name, service=message.service, namespace=message.namespace
        )
        response = await self._forget_name(message.service, message.namespace)
        if response.host or response.proxies or response.control_planes:
            proxies = tuple(dict.fromkeys(response.proxies))[:MAX_LISTED_NAMES]
            return Response(200, write(attrs.evolve(response, proxies=proxies)))
        if self._context.nodes.may_return(message.service):
            wait = f"try again in {self._context.nodes.limits.ttl:.0f} seconds"
            raise Refusal(400, "not_gone", f"{message.service} is not connected, but it may be restarting; {wait}")
        choices = f"the removable ones are: {', '.join(names)}" if names else "there is nothing to remove"
        raise Refusal(400, "not_gone", f"{message.service} is not a stopped service or proxy; {choices}")

    async def _forget_name(self, name: str, namespace: str) -> ForgetResponse:
        """A name means a machine only if no service or workload has it."""
        context, silent = self._context, self._context.nodes.silent
        host, proxies = context.services.forget(name, namespace), silent.forget(name, namespace)
        proxies += await self._forget_keys(name, namespace, by_pod=False)
        if host or proxies:
            return ForgetResponse(host, proxies)
        # A node agent has no other name than that of its machine.
        agents = context.agents.forget(name) + await self._forget_agent_key(name)
        if self._is_in_use(name, namespace):
            return ForgetResponse("", agents)
        proxies = silent.forget(name, namespace, by_pod=True) + await self._forget_keys(name, namespace, by_pod=True)
        return ForgetResponse("", proxies + agents, await self._forget_peers(name))

    async def _forget_keys(self, name: str, namespace: str, *, by_pod: bool) -> tuple[str, ...]:
        """Keep the stopped proxies with this name from returning. They are silent for only a day, or not at all."""
        nodes = self._context.nodes

        def is_forgotten(record: LastKey) -> bool:
            key = NodeKey(record.identity, record.name)
            is_stopped = bool(record.namespace) and nodes.get(key) is None and key not in nodes.remote_connected
            return is_stopped and matches_proxy_name(record, name, namespace, by_pod=by_pod)

        return tuple(f"{each.name}.{each.namespace}" for each in await self._context.issuer.forget_keys(is_forgotten))

    async def _forget_agent_key(self, name: str) -> tuple[str, ...]:
        def is_agent(record: LastKey) -> bool:
            return record.name == name and not record.namespace

        issuer = self._context.issuer
        if not issuer.find_keys(is_agent):
            return ()
        mesh = await self._list_nodes()
        if name in {each.name for each in mesh.nodes} - {each.name for each in mesh.absent}:
            return ()
        return tuple(each.name for each in await issuer.forget_keys(is_agent))

    def _is_in_use(self, name: str, namespace: str) -> bool:
        """Whether a declared service or a registered workload has this name."""
        mesh, workloads = self._context.publisher.mesh, (each.workload for each in self._context.nodes.local_and_remote)
        hosts = {
            service_host(short, each.namespace)
            for each in workloads
            for short in (each.name, each.registration.service)
        }
        hosts.update(mesh.by_host if isinstance(mesh, Mesh) else ())
        return any(name.lower() in service_aliases(host, namespace) for host in hosts)

    async def _forget_peers(self, name: str) -> tuple[str, ...]:
        try:
            return await self._context.peers.forget(name)
        except (MeshdError, OSError) as error:
            raise Refusal(503, "not_written", f"the control plane {name} cannot be removed now: {error}") from error

    async def _tokens(self, _: Request, __: Operator) -> Response:
        now = self._context.wall_clock()
        return Response(
            200, write(TokensResponse(tuple(_token_row(token, now) for token in self._context.tokens.list())))
        )

    async def _create_token(self, request: Request, operator: Operator) -> Response:
        message = read(TokenRequest, request.body)
        ttl = float(message.ttl) or DEFAULT_TTL
        namespace = "" if message.node and not message.service_account else message.namespace

        def make() -> tuple[TokenRow, str]:
            token, secret = self._context.tokens.create(namespace, message.service_account, ttl=ttl, node=message.node)
            row = _token_row(token, token.created)
            # Write the audit log before the token is sent. A token that was never sent does no harm.
            self._context.audit.write("token_created", by=operator.name, token=token.id, identity=row.identity)
            return row, secret

        row, secret = await self._context.authority.agreement.settle(make, only_files=True)
        response = TokenResponse(secret, row, self._context.authority.pin)
        return uncached_response(write(response))

    async def _revoke_token(self, request: Request, operator: Operator) -> Response:
        message = read(RevokeRequest, request.body)

        def revoke() -> None:
            self._context.audit.write("token_revoked", by=operator.name, token=message.id)
            if not self._context.tokens.revoke(message.id):
                raise Refusal(400, "no_token", f"there is no join token with the ID {message.id[:32]!r}")

        await self._context.authority.agreement.settle(revoke, only_files=True)
        return await self._tokens(request, operator)


def _change_api(context: ApiContext, version_of: Callable[[Node], str]) -> ChangeApi:
    facts = WaitFacts(
        context.wall_clock,
        context.effects,
        context.agents.rows,
        has_peers=lambda: bool(context.peers.running),
        network=context.network,
        store_problem=context.store_problem,
        findings=context.findings.current_findings,
        others=lambda: (row for feature in context.features for row in feature.waiting()),
    )
    waiter = RolloutWaiter(context.changer, context.nodes, version_of, context.publisher, facts)
    return ChangeApi(context.changer, waiter, context.guards)


def _token_row(token: Token, now: float) -> TokenRow:
    return TokenRow(token.id, token.identity, token.expires, token.state(now))


async def ordered_certificates(context: ApiContext) -> Response:
    """Return the certificates that the control plane orders itself: a list of rows for operators."""
    acme = context.ordered.acme
    rows = (*context.ordered.all_rows(), *(acme.waiting_rows() if acme else ()))
    return Response(200, json.dumps([dict(row) for row in rows]).encode())


async def list_findings(context: ApiContext, request: Request) -> Response:
    """Return all findings about the present configuration, the worst first.

    With the query ``wait=1``, a postponed analysis runs first. The console asks too often for that.
    """
    source = context.findings
    found = await source.current_findings() if "wait=1" in request.query.split("&") else source.analyzed_findings()
    findings = sorted(found, key=lambda finding: finding.sort_key)
    body = json.dumps([finding.to_json() for finding in findings]).encode()
    return uncached_response(body)


async def handle_explain_request(context: ApiContext, list_nodes: ListNodes, body: bytes) -> Response:
    """Explain requests or describe services.

    Raises:
        ConfigError: the request is invalid.
        Refusal: the control plane is not ready.
    """
    return uncached_response(await context.explainer().answer(body, list_nodes))
