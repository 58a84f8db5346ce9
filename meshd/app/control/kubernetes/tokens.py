"""Verifies tokens of Kubernetes service accounts with TokenReview, and finds the pod and the node.

The API server checks whether the token is valid, and for which account and audience (TokenReview). It returns the pod
and the node. Older servers return only the pod, which is then requested. The credential needs the rights of the
ClusterRole ``system:auth-delegator``, and for old servers the right to get pods.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import closing
from typing import NamedTuple, TypeVar

import attrs

from meshd.app.kubeconfig import KubeAccess, api_server
from meshd.control.api.requests import Refusal, ServiceAccount
from meshd.control.ca.attestation import KubernetesNode
from meshd.errors import ConfigError, IdentityError
from meshd.net.clients.http import ClientContext, ServiceClient
from meshd.net.clients.service import Limits, ServiceError
from meshd.protocol.messages.proxy import is_name
from meshd.units import SECONDS

AUDIENCE = "meshd"
"""The required audience of the token.

With a token for the API server itself, its receiver could act in the cluster.
"""
LIMITS = Limits(answer=5 * SECONDS, total=10 * SECONDS, body=1024 * 1024)
"""A review must end before the node agent gives up after 15 s."""
TOKEN_REVIEWS_PATH = "apis/authentication.k8s.io/v1/tokenreviews"  # noqa: S105 - not a secret
ACCESS_REVIEWS_PATH = "apis/authorization.k8s.io/v1/subjectaccessreviews"
SERVICE_ACCOUNT_PREFIX = "system:serviceaccount:"
POD, NODE = "authentication.kubernetes.io/pod-name", "authentication.kubernetes.io/node-name"

T = TypeVar("T")


@attrs.frozen
class _User:
    username: str = ""
    extra: dict[str, tuple[str, ...]] = attrs.field(factory=dict)

    def field(self, name: str) -> str:
        """The only value of an extra field, "" when there is none."""
        found = self.extra.get(name, ())
        return found[0] if len(found) == 1 else ""


@attrs.frozen
class _Status:
    authenticated: bool = False
    user: _User = _User()
    audiences: tuple[str, ...] = ()
    error: str = ""
    allowed: bool = False
    """The result of a SubjectAccessReview."""


@attrs.frozen
class _Review:
    status: _Status


@attrs.frozen
class _PodSpec:
    node: str = attrs.field(default="", alias="nodeName")


@attrs.frozen
class _Pod:
    spec: _PodSpec


class _TokenOwner(NamedTuple):
    """The namespace and the account are "" if the user is not a service account."""

    namespace: str
    account: str
    user: _User


@attrs.frozen(eq=False)
class _ReviewClient:
    """A cluster that reviews tokens. ``access``: its current address."""

    access: Callable[[], KubeAccess]
    context: ClientContext

    async def read(self, token: str) -> _TokenOwner:
        """The owner of a token.

        Raises:
            IdentityError: the token is not valid here.
            Refusal: Kubernetes does not respond now.
        """
        review = {
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenReview",
            "spec": {"token": token, "audiences": [AUDIENCE]},
        }
        status = (await self.fetch_json(_Review, TOKEN_REVIEWS_PATH, json.dumps(review).encode())).status
        if not status.authenticated or AUDIENCE not in status.audiences:
            reason = f": {status.error[:200]}" if status.error else ""
            raise IdentityError(f"Kubernetes rejects this token for the audience {AUDIENCE!r}{reason}")
        user = status.user
        namespace, _, account = user.username.removeprefix(SERVICE_ACCOUNT_PREFIX).partition(":")
        is_account = user.username.startswith(SERVICE_ACCOUNT_PREFIX)
        return _TokenOwner(namespace, account, user) if is_account else _TokenOwner("", "", user)

    async def fetch_json(self, kind: type[T], path: str, body: bytes | None = None) -> T:
        """Send a request with a new client, because the files may have been renewed since the last one."""
        try:
            with closing(ServiceClient(api_server(self.access(), LIMITS), self.context)) as client:
                return await client.fetch_json(kind, path, body=body, repeatable=True)
        except (ServiceError, ConfigError, OSError) as error:
            raise Refusal(
                503, "no_kubernetes", f"the request to Kubernetes failed: {error}", retry_after=5 * SECONDS
            ) from error


async def may_list_secrets(
    access: Callable[[], KubeAccess], context: ClientContext, namespace: str, account: str
) -> bool:
    """Whether a service account may list the Secrets of its namespace. As in Istio, its groups do not count.

    Raises:
        Refusal: Kubernetes does not respond now.
    """
    spec = {
        "user": f"{SERVICE_ACCOUNT_PREFIX}{namespace}:{account}",
        "resourceAttributes": {"namespace": namespace, "verb": "list", "resource": "secrets"},
    }
    body = json.dumps({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": spec}).encode()
    return (await _ReviewClient(access, context).fetch_json(_Review, ACCESS_REVIEWS_PATH, body)).status.allowed


@attrs.frozen(eq=False)
class TokenReviewer:
    """Reviews the tokens of node agents (``NodeTokenReview``).

    ``accounts``: the service accounts of their pods, ``NAMESPACE/NAME``.
    """

    access: KubeAccess
    accounts: frozenset[str]
    context: ClientContext

    async def __call__(self, token: str) -> KubernetesNode:
        """The node of the token's pod.

        Raises:
            IdentityError: the token is not valid here.
            Refusal: Kubernetes does not respond now.
        """
        reviews = _ReviewClient(lambda: self.access, self.context)
        namespace, account, user = await reviews.read(token)
        if f"{namespace}/{account}" not in self.accounts:
            raise IdentityError(
                f"{user.username[:200]} is not the agents' service account (meshd control --node-account)"
            )
        pod = user.field(POD)
        if not is_name(pod):
            raise IdentityError("the token does not belong to a pod: use one that is projected into the agent's pod")
        node = user.field(NODE)
        if not node:
            node = (await reviews.fetch_json(_Pod, f"api/v1/namespaces/{namespace}/pods/{pod}")).spec.node
        return KubernetesNode(node, f"{namespace}/{pod}")


@attrs.frozen(eq=False)
class AccountReviewer:
    """Finds the owner of a service account token (``meshd.control.ca.issuer.AccountTokenReview``).

    ``clusters``: the current addresses of the API servers. Each of them is trusted for all namespaces.
    """

    clusters: Callable[[], tuple[Callable[[], KubeAccess], ...]]
    context: ClientContext

    async def __call__(self, token: str) -> ServiceAccount:
        """The service account of a token.

        Raises:
            IdentityError: no cluster knows it.
            Refusal: one cluster does not respond, and no other knows the token.
        """
        last_error: IdentityError | Refusal | None = None
        for access in self.clusters():
            try:
                namespace, name, user = await _ReviewClient(access, self.context).read(token)
            except (IdentityError, Refusal) as error:
                last_error = last_error if isinstance(last_error, Refusal) else error
                continue
            if name:
                return ServiceAccount(namespace, name, user.field(POD))
            last_error = IdentityError(f"{user.username[:200]} is not a service account")
        raise last_error or IdentityError("there is no cluster that can review tokens")
