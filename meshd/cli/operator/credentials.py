"""``meshd operator`` and ``meshd login``: credentials with which operators use a control plane on another machine."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import trio

from meshd.app.process.runtime import expected_error, open_dependencies
from meshd.certs.tls.contexts import TlsContexts
from meshd.certs.x509.crypto import LocalKeyMaker, describe
from meshd.certs.x509.roots import TrustBundle, pinned_roots
from meshd.cli.clients import control
from meshd.cli.clients.control import Login, store_login
from meshd.cli.clients.state import state_directory_change, write_down
from meshd.cli.join.tokens import control_state, pin_of, url_for_others
from meshd.control.api.operator.credentials import OPERATORS, OperatorStore, Record
from meshd.control.api.operator.roles import Role
from meshd.errors import MeshdError, StartError
from meshd.net.address import Address
from meshd.net.clients import ServiceError
from meshd.protocol.messages.operator import OperatorResponse
from meshd.protocol.messages.proxy import BundleResponse, read
from meshd.proxy.agent.client import BootstrapTrust, Channel, ControlPlaneFailover, ControlPlaneRequest, Unreachable
from meshd.proxy.agent.enrolment import IdentityHolder
from meshd.proxy.agent.settings import AgentDependencies as AgentWorld
from meshd.proxy.agent.settings import AgentLimits

# ``meshd operator``: manages the operators in the control plane's state directory.


def add_operator(state: Path | None, name: str, role: str, ttl: float) -> dict[str, Any]:
    """Add an operator.

    Returns ``credential``, ``url`` and ``ca_hash`` for ``meshd login``, and the fields of ``list_operators``.
    """
    directory = control_state(state)
    with state_directory_change(directory):
        record, credential = _store(directory).add(name, Role[role.upper()], ttl=ttl)
    write_down(directory, "operator_added", operator=name, role=record.role)
    return {"credential": credential, **_row(record), "url": url_for_others(directory), "ca_hash": pin_of(directory)}


def list_operators(state: Path | None) -> list[dict[str, Any]]:
    """All operators."""
    return [_row(record) for record in _store(control_state(state)).list()]


def remove_operator(state: Path | None, name: str) -> None:
    """Remove an operator.

    Raises:
        StartError: there is no such operator.
    """
    directory = control_state(state)
    with state_directory_change(directory):
        if not _store(directory).remove(name):
            raise StartError(f"there is no operator {name!r}: `meshd operator list` shows them", exit_code=1)
    write_down(directory, "operator_removed", operator=name)


def _store(state: Path) -> OperatorStore:
    return OperatorStore(state / OPERATORS, _wall_clock)


def _row(record: Record) -> dict[str, Any]:
    state = "expired" if _wall_clock() >= record.expires else "valid"
    return {"name": record.name, "role": record.role, "expires": record.expires, "state": state}


def _wall_clock() -> float:
    return time.time()  # noqa: TID251 - a one-shot command is its own composition root


# ``meshd login``: checks an operator's credential at a control plane on another machine, and stores it.

REFUSED = (401, 403)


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
        answer = trio.run(_fetch_roots, url, ca_hash, roots)
    except BaseExceptionGroup as group:
        error = expected_error(group)
        if error is None:
            raise
        if isinstance(error, Unreachable):
            raise control.unreachable_error(url, error) from None
        raise StartError(f"{url}: {error}", exit_code=control.UNREACHABLE) from None
    except Unreachable as error:
        raise control.unreachable_error(url, error) from error
    except MeshdError as error:
        raise StartError(f"{url}: {error}", exit_code=control.UNREACHABLE) from error
    login = Login(url, answer.trust_domain, answer.pem, credential.strip())
    try:
        (operator,) = control.ask(control.api(login), OperatorResponse, "operator")
    except (ServiceError, StartError) as error:
        refused = error.__cause__ if isinstance(error, StartError) else error
        if isinstance(refused, ServiceError) and refused.status in REFUSED:
            why = "the control plane does not know this credential, or it has expired: create a new one with `meshd operator add` on its machine"
            raise StartError(f"{url}: {why}", exit_code=control.UNREACHABLE) from error
        raise StartError(str(error), exit_code=control.UNREACHABLE) from error
    store_login(login)
    return operator


async def _fetch_roots(url: str, ca_hash: str, roots: str) -> TrustBundle:
    """The control plane's root certificates."""
    async with open_dependencies() as world:
        holder = IdentityHolder()
        channel = Channel(
            ControlPlaneFailover((Address.parse(url.removeprefix("https://")),)),
            AgentWorld(world.network, world.resolver, world.rng, LocalKeyMaker(), world.wall_clock),
            TlsContexts(holder, wall_clock=world.wall_clock),
            AgentLimits(),
            # With only a hash, this one request accepts any server. The returned certificate is then compared with the
            # hash.
            trust=lambda: BootstrapTrust(roots),
        )
        try:
            reply = await channel.request(ControlPlaneRequest(b"GET", "/v1/bundle"))
        finally:
            channel.close()
    answer = read(BundleResponse, reply.body, lenient=True)
    bundle = TrustBundle.of(answer.trust_domain, answer.bundle)
    return pinned_roots(bundle, describe(bundle.pem), ca_hash) if ca_hash else bundle
