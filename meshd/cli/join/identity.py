"""Exchanges a join token for an identity, and stores it for this user's proxies."""

from __future__ import annotations

import os
from contextlib import closing

import attrs

from meshd.agent.client import (
    Channel,
    ControlClient,
    ControlPlaneFailover,
    Unreachable,
)
from meshd.agent.enrolment import Enrolment
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.app.process.runtime import open_dependencies
from meshd.app.proxy.identity import directory_of
from meshd.app.settings import ControlAccess
from meshd.app.state import JOINED_DIRECTORY, node_name, remember_control, state_home
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity
from meshd.certs.storage import Keystore
from meshd.certs.x509.crypto import LocalKeyMaker
from meshd.cli.clients.control import unreachable_error
from meshd.cli.clients.runner import run_async
from meshd.disk import files
from meshd.errors import MeshdError, StartError
from meshd.net.forward_proxy import ForwardProxy
from meshd.unknown import Unknown, UnknownResult


def redeem_token(access: ControlAccess) -> Identity:
    """Exchange a token for an identity, and store it.

    Returns:
        The identity that proxies on this machine can use.

    Raises:
        StartError: the control plane does not respond (exit code 69), is another one, or rejects the token.
    """
    # The token works only once. So first make sure that the identity can be stored.
    files.ensure_directory(state_home(os.environ) / JOINED_DIRECTORY)
    try:
        identity = run_async(_redeem, access)
    except Unreachable as error:
        raise _add_sudo_hint(unreachable_error(access.url, error)) from None
    store_joined_identity(access, identity)
    return identity


def _add_sudo_hint(error: StartError) -> StartError:
    if "SUDO_USER" not in os.environ or ForwardProxy.read(os.environ).url:
        return error
    hint = "If this network needs a forward proxy, pass it through sudo: `sudo HTTPS_PROXY=http://HOST:PORT meshd join ...`"
    return StartError(f"{error}. {hint}", exit_code=error.exit_code)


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
    async with open_dependencies() as deps:
        agent_deps = AgentDependencies(
            deps.network, deps.resolver, deps.rng, LocalKeyMaker(), deps.wall_clock, proxy_dialer=deps.proxy_dialer()
        )
        failover = ControlPlaneFailover(access.addresses)
        config = AgentConfig(
            control=failover.current,
            node=node_name(deps.hostname, "", "", 0),
            token=access.token,
            trust_bundle=access.trust_bundle,
            ca_hash=access.ca_hash,
        )
        control = ControlClient(config, agent_deps, failover)
        enrolment = Enrolment(control, save=lambda _: None)
        channel = Channel(control, enrolment.channel_trust)
        with closing(channel):
            return await _join_any(enrolment, channel, failover)


async def _join_any(enrolment: Enrolment, channel: Channel, failover: ControlPlaneFailover) -> Identity:
    """Only the control plane that created the token knows it, and those that share its state."""
    errors: list[MeshdError] = []
    lost_response = ""
    for _ in failover.addresses:
        control_address = failover.current
        try:
            return await enrolment.join(channel)
        except (StartError, Unreachable) as error:
            errors.append(error)
            if channel.unanswered_path == "/v1/certificates":
                lost_response = lost_response or str(error)
        failover.leave(control_address)
    if lost_response:
        hint = "run the command again, and if the token is refused as used, create a new one"
        raise UnknownResult(
            [Unknown(lost_response, hint)], "the token may be used although this machine has not joined"
        )
    raise errors[-1]
