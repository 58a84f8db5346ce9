"""``--secret-rbac``: a proxy gets private keys only if Kubernetes lets its service account list Secrets.

Until the first review of an account has a result, its proxies can fetch no key, but their configuration is complete.
So running proxies keep their keys when they move to a new control plane.

Source: ``Authorize`` in Istio's ``pilot/pkg/credentials/kube``.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs
import trio

from meshd.app.control.kubernetes.store import pod_namespace
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import CA_SUFFIX, KeyAccess, may_have_key, secret_at
from meshd.control.api.requests import Refusal
from meshd.control.health.lines import report
from meshd.control.publisher import Halves, Publisher
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node
from meshd.net.owners import run_job
from meshd.protocol.messages.health import ERROR, PROXIES, Line
from meshd.protocol.snapshot.encoder import SnapshotHalf
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

ALLOWED_TTL: Final = 60 * SECONDS
DENIED_TTL: Final = 10 * SECONDS
"""Also the pause after a failed review."""

Account = tuple[str, str]
"""A namespace and a service account."""
AccessReview = Callable[[str, str], Awaitable[bool]]
"""Whether such an account may list the Secrets of its namespace. Raises Refusal if Kubernetes does not say."""


@attrs.define(eq=False)
class _Review:
    allowed: bool | None = None
    """The last result. A failed review does not change it."""
    problem: str = ""
    is_logged: bool = False
    tried: trio.Event = attrs.field(factory=trio.Event)


@attrs.define(eq=False)
class SecretAccess:
    """The reviews of the accounts whose proxies need a key. ``readers`` (``NAMESPACE/NAME``) need no review."""

    review: AccessReview
    readers: frozenset[str]
    compile_halves: Callable[[Mesh, ProxyAttributes], Halves]
    own_namespace: str = attrs.field(factory=pod_namespace)
    """The namespace of the control plane, whose Secrets have the key of the CA."""
    _reviews: dict[Account, _Review] = attrs.field(factory=dict, init=False)
    _allowed: Mapping[Account, bool] = attrs.field(factory=dict, init=False)
    """The results of the reviews. The compiler's thread reads only this, so it is replaced and never changed."""
    _new: list[Account] = attrs.field(factory=list, init=False)
    _added: trio.Event = attrs.field(factory=trio.Event, init=False)
    _token: trio.lowlevel.TrioToken | None = attrs.field(default=None, init=False)

    def of(self, mesh: Mesh, scope: ProxyAttributes) -> KeyAccess:
        """The present access of the identity in a proxy's certificate."""
        account = scope.namespace, scope.service_account
        if "/".join(account) in self.readers or self._allowed.get(account):
            return KeyAccess.ALL
        return KeyAccess.GATEWAY_API if account in mesh.gateway_accounts else KeyAccess.NONE

    def compile(self, mesh: Mesh, scope: ProxyAttributes) -> Halves:
        """The configuration of a proxy, in which denied Secrets are missing."""
        own, shared = self.compile_halves(mesh, scope)
        return self._restrict(own, mesh, scope), None if shared is None else self._restrict(shared, mesh, scope)

    def _restrict(self, half: SnapshotHalf, mesh: Mesh, scope: ProxyAttributes) -> SnapshotHalf:
        names = {name for name, version in half.secrets.items() if version and self._needs_role(mesh, scope, name)}
        if not names:
            return half
        if self._token is None:
            self._note_need(scope, min(names))
        else:
            self._token.run_sync_soon(self._note_need, scope, min(names))
        if self._allowed.get((scope.namespace, scope.service_account)) is not False:
            return half
        refs = (attrs.evolve(ref, version="") if ref.name in names else ref for ref in half.snapshot.secrets)
        return half.evolve(secrets=tuple(refs))

    def _needs_role(self, mesh: Mesh, scope: ProxyAttributes, name: str) -> bool:
        request = scope.namespace, scope.service_account, name, mesh.gateway_secrets
        if name.endswith(CA_SUFFIX):
            return False
        return may_have_key(*request) and not may_have_key(*request, self.of(mesh, scope))

    def _review_of(self, scope: ProxyAttributes) -> _Review:
        account = scope.namespace, scope.service_account
        if account not in self._reviews:
            self._reviews[account] = _Review()
            self._new.append(account)
            self._added.set()
        return self._reviews[account]

    def _note_need(self, scope: ProxyAttributes, name: str) -> None:
        review = self._review_of(scope)
        if review.allowed is False and not review.is_logged:
            review.is_logged = True
            logger.warning("%s", self._missing_role(scope.namespace, scope.service_account), extra={"needs": name})

    def _missing_role(self, namespace: str, account: str) -> str:
        problem = f"the service account {namespace}/{account} gets no private keys without a Role to list Secrets"
        if namespace == self.own_namespace:
            return (
                f"{problem}, which would also open the key of the CA here: add {namespace}/{account} to the Helm value"
                " control.secretReaders (--secret-reader), or use the account of the chart's gateway"
            )
        return (
            f"{problem}: run `kubectl -n {namespace} create role list-secrets --verb=list --resource=secrets` and"
            f" `kubectl -n {namespace} create rolebinding {account}-secrets --role=list-secrets"
            f" --serviceaccount={namespace}:{account}`"
        )

    def check(self, publisher: Publisher[Any, ProxyAttributes], nodes: Iterable[Node]) -> Iterator[Line]:
        """The line of ``meshd check`` about the proxies whose configuration needs a key that they do not get."""
        mesh, problems = publisher.mesh, dict[Account, str]()
        for scope in {node.scope for node in nodes}:
            account = scope.namespace, scope.service_account
            published = publisher.usable(scope) if self._allowed.get(account) is False else None
            if mesh is None or published is None:
                continue
            for name in sorted(published.secrets):
                exists = secret_at(mesh.secrets, name, scope.namespace) is not None
                if exists and self._needs_role(mesh, scope, name):
                    problems.setdefault(account, f"{name}: {self._missing_role(*account)}")
        hint = "give each service account the access that its line names, or turn control.secretRbac off"
        yield from report(
            PROXIES, ERROR, "some proxies do not get the keys in Secrets", sorted(problems.values()), hint
        )

    async def require(
        self, publisher: Publisher[Any, ProxyAttributes], scope: ProxyAttributes, names: Sequence[str]
    ) -> None:
        """Wait for the review that these secrets need.

        Raises:
            Refusal: the Role is missing, or Kubernetes has not said so far.
        """
        mesh = publisher.mesh
        if mesh is None or not any(self._needs_role(mesh, scope, name) for name in names):
            return
        review = self._review_of(scope)
        await review.tried.wait()
        if review.allowed is None:
            raise Refusal(503, "no_kubernetes", review.problem, retry_after=DENIED_TTL)
        if not review.allowed:
            raise Refusal(404, "no_secret", self._missing_role(scope.namespace, scope.service_account))

    async def run(self, publisher: Publisher[Any, ProxyAttributes], nodes: Nodes) -> None:
        """Review each account while it has proxies, until cancelled."""
        self._token, self._new = trio.lowlevel.current_trio_token(), list(self._reviews)
        async with trio.open_nursery() as review_nursery:
            while True:
                self._added = trio.Event()
                while self._new:
                    review_nursery.start_soon(run_job, self._follow, self._new.pop(), publisher, nodes)
                await self._added.wait()

    async def _follow(self, account: Account, publisher: Publisher[Any, ProxyAttributes], nodes: Nodes) -> None:
        review = self._reviews[account]
        while True:
            was_denied = review.allowed is False
            try:
                review.allowed, review.problem = await self.review(*account), ""
                self._allowed = {**self._allowed, account: review.allowed}
            except Refusal as error:
                if not review.problem:
                    logger.warning("the access of %s to Secrets cannot be reviewed: %s", "/".join(account), error)
                review.problem = str(error)
            if was_denied != (review.allowed is False):
                review.is_logged = False
                publisher.publish(publisher.mesh)
            review.tried.set()
            await trio.sleep(ALLOWED_TTL if review.allowed and not review.problem else DENIED_TTL)
            if all((node.scope.namespace, node.scope.service_account) != account for node in nodes.local_and_remote):
                break
        del self._reviews[account]
        self._allowed = {each: allowed for each, allowed in self._allowed.items() if each != account}
        # A cached configuration would start no new review when its proxy returns.
        publisher.publish(publisher.mesh)
