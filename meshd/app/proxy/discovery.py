"""Finds the control plane and the node agent of a proxy: from its flags, on this machine, or from its last run."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from glob import escape
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar
from urllib.parse import urlsplit

import attrs

from meshd.app.process.runtime import ProcessDependencies
from meshd.app.project import find_project
from meshd.app.settings import ControlAccess, ProxySettings
from meshd.app.state import AGENT_SOCKET, CONTROL_FILE, JOINED_DIRECTORY, SYSTEM_AGENT_SOCKET, read_control, state_home
from meshd.control import discovery
from meshd.errors import IdentityError, StartError
from meshd.net.address import is_loopback
from meshd.net.network import SocketNetwork

if TYPE_CHECKING:
    from meshd.agent.settings import NodeAgentSocket
    from meshd.app.proxy.identity import NodeAgentIdentity

logger = logging.getLogger(__name__)

S = TypeVar("S", bound=ProxySettings)


def find_control(
    access: ControlAccess, environ: Mapping[str, str], wall_clock: Callable[[], float]
) -> ControlAccess | None:
    """The control plane of the flags, or this user's own on this machine; None when there is neither.

    Raises:
        StartError: the given roots can never verify it.
    """
    if access.trust_bundle:
        _check_roots(access.trust_bundle, wall_clock())
    if access.url and (access.token or access.trust_bundle or access.ca_hash or access.identity):
        return access
    place = None if access.url else find_project(environ)
    if place is not None and not place.is_overridden:
        # The proxies of a project's mesh get its address, and no other one may join a mesh by itself there.
        return None
    found = discovery.find_running(environ)
    if found is None or (access.url and not _is_local_control(access, ControlAccess(found.url))):
        return access if access.url else None
    logger.info("found a control plane on this machine", extra={"control": found.url})
    return ControlAccess(found.url, found.secret, found.bundle)


def find_local_token(access: ControlAccess, environ: Mapping[str, str]) -> str:
    """The join token of this user's own control plane on this machine, if ``access`` means this one; else ""."""
    found = discovery.find_running(environ)
    return found.secret if found is not None and _is_local_control(access, ControlAccess(found.url)) else ""


def _is_local_control(access: ControlAccess, local_access: ControlAccess) -> bool:
    """Whether the flags name this user's own control plane on this machine. It then needs no credential."""
    address, other = access.addresses[0], local_access.addresses[0]
    both_local = is_loopback(address.host) and is_loopback(other.host)
    return len(access.addresses) == 1 and address.port == other.port and (both_local or address.host == other.host)


def has_joined(environ: Mapping[str, str]) -> bool:
    """Whether this user has run ``meshd join`` on this machine."""
    try:
        return (state_home(environ) / JOINED_DIRECTORY).is_dir()
    except OSError:
        # This user may not read the home directory, as with `setpriv` or `sudo -u`.
        return False


def with_joined_settings(settings: S, environ: Mapping[str, str]) -> S:
    """Complete the settings with the data of ``meshd join``. Only machines that have joined load the module for it."""
    if not has_joined(environ):
        return settings
    from meshd.app.proxy import identity

    return identity.with_joined_identity(settings, environ)


def find_agent(environ: Mapping[str, str]) -> str:
    """The socket of this machine's agent; "" when there is none.

    ``SPIFFE_ENDPOINT_SOCKET`` has its address for every program (SPIFFE Workload Endpoint, section 4). TCP addresses
    are not used, because they do not prove the identity of a client.
    """
    if endpoint := environ.get("SPIFFE_ENDPOINT_SOCKET"):
        parts = urlsplit(endpoint)
        return parts.path if parts.scheme == "unix" and not parts.netloc and parts.path.startswith("/") else ""
    # Only this user and root can create a socket in these two places.
    for path in (discovery.runtime_directory(environ) / AGENT_SOCKET, SYSTEM_AGENT_SOCKET):
        with suppress(OSError):  # This user may not open the directory.
            if path.is_socket():
                return str(path)
    return ""


def find_identity_agent(settings: ProxySettings, deps: ProcessDependencies) -> NodeAgentSocket | None:
    """This machine's agent, which may have an identity for a proxy without a token; None when there is none."""
    path = "" if settings.control.token else find_agent(os.environ)
    if not path or not isinstance(deps.network, SocketNetwork):
        return None
    # Only for machines with an agent.
    from meshd.agent.settings import NodeAgentSocket
    from meshd.net.unix import connect_unix

    named = bool(settings.workload.service_account)
    return NodeAgentSocket(path, partial(connect_unix, deps.network, path), deps.timers, named=named)


def find_agent_identity(
    settings: ProxySettings, service_account: str, deps: ProcessDependencies
) -> NodeAgentIdentity | None:
    """The source of an identity for a proxy with configuration from files; None when this machine has no agent."""
    node_agent = find_identity_agent(settings, deps)
    if node_agent is None:
        return None
    from meshd.app.proxy.identity import NodeAgentIdentity

    return NodeAgentIdentity(node_agent, settings.workload.namespace, service_account, deps)


def _check_roots(bundle: str, now: float) -> None:
    try:
        from meshd.certs.x509.parser import fault_of_roots

        reason = fault_of_roots(bundle, now)
    except (IdentityError, ValueError) as error:
        reason = str(error)
    if reason:
        raise StartError(f"--trust-bundle is not valid: {reason}")


def last_control(state: Path) -> ControlAccess | None:
    """The control plane of this proxy's last run.

    A proxy does not leave its mesh when the control plane does not respond. Otherwise it would run without policies
    and mutual TLS.

    Raises:
        StartError: there was one, but its address cannot be read.
    """
    access = read_control(state)
    if access is not None:
        logger.warning(
            "no control plane on this machine; this proxy belongs to one and waits for it (to leave the mesh, remove the state)",
            extra={"control": access.url, "state": str(state)},
        )
    return access


def needs_local_token(settings: ProxySettings, access: ControlAccess, state: Path, deps: ProcessDependencies) -> bool:
    """Whether a proxy has no valid certificate, and only a control plane on this machine can issue one.

    A proxy may have stopped before its first certificate, or for longer than its certificate was valid.
    """
    if not is_loopback(access.addresses[0].host) or find_identity_agent(settings, deps) is not None:
        return False
    from meshd.app.proxy.identity import has_valid_identity

    return not has_valid_identity(state, deps.wall_clock())


@attrs.frozen
class JoinedState:
    """The state directory of a proxy that has joined a mesh, and the URL of its control plane."""

    state: Path
    control: str


def find_joined_state(state: Path, environ: Mapping[str, str]) -> JoinedState | None:
    """The state of any proxy of this user that has joined a mesh; None without one.

    A new sidecar on such a machine must not become a plain proxy, because the control plane may only be stopped.
    """
    places = [find_sibling_state(state)]
    with suppress(OSError):
        places += sorted(file.parent for file in state_home(environ).glob(f"*/*/{CONTROL_FILE}"))
    for place in filter(None, places):
        with suppress(StartError):
            if (access := read_control(place)) is not None:
                return JoinedState(place, access.url)
    return None


def find_sibling_state(state: Path) -> Path | None:
    """The state of a similar proxy with another port that belongs to a control plane; None without one.

    When a default port is in use, the proxy takes the next one, and the name of the state directory contains the
    port. If it starts at another port while the control plane is not available, it must not become a plain proxy.
    """
    name, dot, port = state.name.rpartition(".")
    if not (dot and port.isdigit()):
        return None
    try:
        return next(
            (each for each in sorted(state.parent.glob(f"{escape(name)}.*")) if (each / CONTROL_FILE).exists()), None
        )
    except OSError:
        return None
