"""``meshd token`` and ``meshd join``: creates, lists and revokes join tokens, and exchanges one for a certificate.

The tokens are in the state directory of a control plane. A user who can write there can create tokens, even when no
control plane runs. From other machines, the operator must be an admin.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

import attrs
import trio

from meshd.app.process.runtime import expected_error, open_dependencies
from meshd.app.proxy.identity import directory_of
from meshd.app.settings import ControlAccess
from meshd.app.state import JOINED, node_name, remember_control, state_home
from meshd.certs import files
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity
from meshd.certs.storage import Keystore
from meshd.certs.tls.contexts import TlsContexts
from meshd.certs.x509.crypto import LocalKeyMaker, describe
from meshd.cli.clients import control as clients_control
from meshd.cli.clients.state import state_directory_change, write_down
from meshd.control import discovery
from meshd.control.ca.authority import SIGNING_ROOT
from meshd.control.ca.tokens import Token, TokenStore
from meshd.errors import IdentityError, MeshdError, StartError
from meshd.net.address import Address, is_loopback
from meshd.net.clients import ServiceError
from meshd.net.clients.service import response_error_message
from meshd.net.linux import listens, own_addresses
from meshd.protocol.messages.operator import RevokeRequest, TokenRequest, TokenResponse, TokensResponse
from meshd.protocol.messages.proxy import write
from meshd.proxy.agent.client import BootstrapTrust, Channel, ControlPlaneFailover, Unreachable
from meshd.proxy.agent.enrolment import Enrolment, IdentityHolder
from meshd.proxy.agent.settings import AgentConfig, AgentLimits
from meshd.proxy.agent.settings import AgentDependencies as AgentWorld

# ``meshd token``: manages join tokens in the control plane's state directory, or through its API.

T = TypeVar("T")
API_PORT = 15012


def control_state(given: Path | None) -> Path:
    """The state directory: the given one, that of this user's running control plane, the default one, or the demo's.

    Raises:
        StartError: it has no state of a control plane.
    """
    state = given or _own_state()
    if not (state / SIGNING_ROOT).exists():
        if given is None and clients_control.belongs_to_systemd():
            raise StartError(
                "systemd runs the control plane of this machine as another user: write `sudo` before this command"
            )
        if given is None and clients_control.runs_as_service_user():
            raise StartError(clients_control.NO_SERVICE)
        raise StartError(f"{state} is not the state directory of a control plane: give it with --state DIR")
    return state


def _own_state() -> Path:
    running = discovery.find(discovery.runtime_directory(os.environ))
    state = Path(running.state) if running and running.state else state_home(os.environ) / "control"
    if not (state / SIGNING_ROOT).exists():
        demo = clients_control.find_own(tell=True)
        state = Path(demo.state) if demo and demo.state else state
    return state


def logged_in() -> str:
    """The control plane of the last ``meshd login``, if this user has none on this machine; else ""."""
    if (_own_state() / SIGNING_ROOT).exists():
        return ""
    found = clients_control.find()
    return found.url if found else ""


def create_token(
    state: Path | None, namespace: str, service_account: str, ttl: float, control: str = "", *, node: str = ""
) -> dict[str, Any]:
    """Create a token for a workload, or without a service account for a node agent.

    Returns:
        ``token``, ``id``, ``identity``, ``expires`` and ``ca_hash``. A token for a workload also has ``join``, the
        URL for ``meshd join`` on another machine.
    """
    if control:
        made = ask_operator(control, TokenResponse, "tokens", TokenRequest(service_account, namespace, int(ttl), node))
        row = {"token": made.token, **attrs.asdict(made.made), "ca_hash": made.ca_hash}
        return row if node else row | {"join": f"{_for_others(control)}#{made.ca_hash}"}
    directory = control_state(state)
    pin = pin_of(directory)
    token, secret = _create(directory, namespace if service_account else "", service_account, ttl, node)
    write_down(directory, "token_created", token=token.id, identity=token.identity)
    row = {"token": secret, **_row(token, token.created), "ca_hash": pin}
    return row if node else row | {"join": f"{url_for_others(directory)}#{pin}"}


def _create(state: Path, namespace: str, service_account: str, ttl: float, node: str) -> tuple[Token, str]:
    store = _store(state)
    made = None
    try:
        with state_directory_change(state):
            made = store.create(namespace, service_account, ttl=ttl, node=node)
    except StartError as error:
        if made is None:
            raise
        # The secret of this token is never shown.
        store.revoke(made[0].id)
        why = "the token was not created, because etcd does not respond: see the log, and try again"
        raise StartError(why, exit_code=error.exit_code) from error
    return made


def url_for_others(state: Path) -> str:
    """The address of the control plane for other machines.

    ``HOST`` is a placeholder if this machine does not know it.
    """
    running = discovery.find(discovery.runtime_directory(os.environ)) or clients_control.find_own()
    if running is not None and running.state and Path(running.state) != state.absolute():
        running = None
    url = running.url if running else f"https://127.0.0.1:{API_PORT}"
    return url if _only_local(url) else _for_others(url)


def _only_local(url: str) -> bool:
    """Whether a control plane of this machine listens only on loopback."""
    at = Address.parse(url.removeprefix("https://"))
    return is_loopback(at.host) and listens(at) and not any(listens(Address(each, at.port)) for each in own_addresses())


def _for_others(url: str) -> str:
    """A control plane's URL for another machine."""
    at = Address.parse(url.removeprefix("https://"))
    host = next(iter(own_addresses()), "HOST") if is_loopback(at.host) else at.host
    return f"https://{Address(host, at.port)}"


def list_tokens(state: Path | None, control: str = "") -> list[dict[str, Any]]:
    """All join tokens."""
    if control:
        return [attrs.asdict(row) for row in ask_operator(control, TokensResponse, "tokens").tokens]
    now = _wall_clock()
    return [_row(token, now) for token in _store(control_state(state)).list()]


def revoke_token(state: Path | None, token_id: str, control: str = "") -> None:
    """Revoke a token.

    Raises:
        StartError: there is no token with this ID.
    """
    if control:
        ask_operator(control, TokensResponse, "tokens/revoke", RevokeRequest(token_id))
        return
    directory = control_state(state)
    with state_directory_change(directory):
        if not _store(directory).revoke(token_id):
            raise StartError(f"no token has the id {token_id!r}: `meshd token list` shows them", exit_code=1)
    write_down(directory, "token_revoked", token=token_id)


def ask_operator(control: str, kind: type[T], question: str, request: object = None) -> T:
    """Send the request to a control plane.

    Raises:
        MeshdError: it rejects the request.
        StartError: it does not respond, or the operator's role does not allow it (exit code 69).
    """
    service = clients_control.resolve_control_plane(control, otherwise="run this on the control plane's machine")
    try:
        (answer,) = clients_control.ask(service, kind, question, [None if request is None else write(request)])
    except ServiceError as error:
        raise MeshdError(response_error_message(error.body)) from error
    return answer


def _store(state: Path) -> TokenStore:
    return TokenStore(state / "tokens", _wall_clock)


def _row(token: Token, now: float) -> dict[str, Any]:
    return {"id": token.id, "identity": token.identity, "expires": token.expires, "state": token.state(now)}


def pin_of(state: Path) -> str:
    """The value of ``--ca-hash`` for a control plane with this state directory.

    Raises:
        StartError: there is no certificate.
    """
    path = state / SIGNING_ROOT
    try:
        pem = files.read(path) or b""
        return describe(pem.decode("ascii", "replace"))[0].pin
    except OSError as error:
        raise StartError(f"{path}: {error.strerror}") from error
    except IdentityError as error:
        raise StartError(f"{path} holds no certificate: {error}") from error


def _wall_clock() -> float:
    return time.time()  # noqa: TID251 - a one-shot command is its own composition root


# ``meshd join``: exchanges a join token for an identity, and stores it for this user's proxies.


def join(access: ControlAccess) -> Identity:
    """Exchange a token for an identity, and store it.

    Returns:
        The identity that proxies on this machine can use.

    Raises:
        StartError: the control plane does not respond (exit code 69), is another one, or rejects the token.
    """
    # The token works only once. So first make sure that the identity can be stored.
    files.ensure_directory(state_home(os.environ) / JOINED)
    try:
        identity = trio.run(_redeem, access)
    except BaseExceptionGroup as group:
        error = expected_error(group)
        if error is None:
            raise
        if isinstance(error, Unreachable):
            raise clients_control.unreachable_error(access.url, error) from None
        raise error from None
    store_joined_identity(access, identity)
    return identity


def store_joined_identity(access: ControlAccess, identity: Identity) -> None:
    """Store an identity and its control plane. The token cannot be used again.

    Raises:
        ConfigError: the directory cannot be private, or a proxy uses it.
    """
    directory = directory_of(SpiffeId.parse(identity.spiffe_id), os.environ)
    store = Keystore.open(directory)
    try:
        store.save_identity(identity)
        store.save_joined_with(identity.bundle_pem)
    finally:
        store.close()
    remember_control(directory, attrs.evolve(access, trust_bundle=identity.bundle_pem))


async def _redeem(access: ControlAccess) -> Identity:
    async with open_dependencies() as world:
        outside = AgentWorld(world.network, world.resolver, world.rng, LocalKeyMaker(), world.wall_clock)
        planes = ControlPlaneFailover(access.addresses)
        config = AgentConfig(
            control=planes.current,
            node=node_name(world.hostname, "", "", 0),
            token=access.token,
            trust_bundle=access.trust_bundle,
            ca_hash=access.ca_hash,
        )
        holder = IdentityHolder()
        contexts = TlsContexts(holder, wall_clock=world.wall_clock)

        def channel(trust: BootstrapTrust) -> Channel:
            return Channel(planes, outside, contexts, AgentLimits(), trust=lambda: trust)

        enrolment = Enrolment(config, outside, holder, save=lambda _: None, channel_to=channel)
        first = Channel(planes, outside, contexts, AgentLimits(), trust=enrolment.channel_trust)
        try:
            for _ in planes.addresses[1:]:
                # Only the control plane that created the token knows it, and those that share its state.
                asked = planes.current
                with suppress(StartError, Unreachable):
                    return await enrolment.join(first)
                planes.leave(asked)
            return await enrolment.join(first)
        finally:
            first.close()
