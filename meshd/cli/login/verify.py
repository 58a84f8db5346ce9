"""Checks an operator's credential at a control plane on another machine, and stores it."""

from __future__ import annotations

from contextlib import closing

from meshd.agent.client import (
    BootstrapTrust,
    Channel,
    ControlClient,
    ControlPlaneRequest,
    Unreachable,
)
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.app.process.runtime import open_dependencies
from meshd.certs.x509.crypto import LocalKeyMaker, describe
from meshd.certs.x509.roots import TrustBundle, pinned_roots
from meshd.cli.clients.control import api_service, query_control_plane, unreachable_error
from meshd.cli.clients.logins import Login, store_login
from meshd.cli.clients.runner import run_async
from meshd.errors import UNREACHABLE, MeshdError, StartError
from meshd.net.address import Address
from meshd.net.clients.service import ServiceError
from meshd.protocol.messages.operator import OperatorResponse
from meshd.protocol.messages.proxy import BundleResponse, read

REFUSAL_STATUSES = (401, 403)


def log_in(url: str, credential: str, *, ca_hash: str = "", roots: str = "") -> OperatorResponse:
    """Check a credential and store it.

    Args:
        url: ``https://HOST:15012``.
        credential: The output of ``meshd operator add``.
        ca_hash: The hash of the control plane's root certificate.
        roots: Its root certificates (PEM), instead of the hash.

    Returns:
        The operator's name and role.

    Raises:
        StartError: the control plane does not respond, is another one, or does not know the credential.
    """
    try:
        response = run_async(_fetch_roots, url, ca_hash, roots)
    except Unreachable as error:
        raise unreachable_error(url, error) from error
    except MeshdError as error:
        raise StartError(f"{url}: {error}", exit_code=UNREACHABLE) from error
    login = Login(url, response.trust_domain, response.pem, credential.strip())
    try:
        operator = query_control_plane(api_service(login), OperatorResponse, "operator")
    except (ServiceError, StartError) as error:
        cause = error.__cause__ if isinstance(error, StartError) else error
        if isinstance(cause, ServiceError) and cause.status in REFUSAL_STATUSES:
            reason = "the control plane does not know this credential, or it has expired: create a new one with `meshd operator add` on its machine"
            raise StartError(f"{url}: {reason}", exit_code=UNREACHABLE) from error
        raise StartError(str(error), exit_code=UNREACHABLE) from error
    store_login(login)
    return operator


async def _fetch_roots(url: str, ca_hash: str, roots: str) -> TrustBundle:
    """The control plane's root certificates."""
    async with open_dependencies() as deps:
        control = ControlClient(
            AgentConfig(Address.parse(url.removeprefix("https://")), ""),
            AgentDependencies(
                deps.network,
                deps.resolver,
                deps.rng,
                LocalKeyMaker(),
                deps.wall_clock,
                proxy_dialer=deps.proxy_dialer(),
            ),
        )
        # With only a hash, this one request accepts any server. The returned certificate is then compared with the hash.
        with closing(Channel(control, lambda: BootstrapTrust(roots))) as channel:
            reply = await channel.request(ControlPlaneRequest(b"GET", "/v1/bundle"))
    response = read(BundleResponse, reply.body, lenient=True)
    bundle = TrustBundle.of(response.trust_domain, response.bundle)
    return pinned_roots(bundle, describe(bundle.pem), ca_hash) if ca_hash else bundle
