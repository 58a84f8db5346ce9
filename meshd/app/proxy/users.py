"""Prepares the check of users at a sidecar's outbound and bound ports, and reports when it is not possible."""

from __future__ import annotations

import logging
from contextlib import ExitStack, closing

from meshd.app.settings import ProxySettings, SidecarSettings
from meshd.errors import ProblemKind
from meshd.net.access import PortAccess
from meshd.net.address import Address, is_ip_literal, is_wildcard_host
from meshd.net.owners import process_problems
from meshd.net.socket_owners import SocketOwners
from meshd.proxy.downstream.users import ALL_USERS, FLAG, OutboundUsers, UserSettings

logger = logging.getLogger(__name__)


def open_outbound_users(settings: ProxySettings, access: PortAccess, cleanup: ExitStack) -> OutboundUsers | None:
    """The check for a proxy with these flags; None if it serves all users."""
    if not isinstance(settings, SidecarSettings) or access.users is None or ALL_USERS in settings.outbound_users:
        return None
    users = UserSettings(settings.workload.service, _application_addresses(settings), settings.outbound_users)
    try:
        return create_outbound_users(users, access, cleanup)
    except OSError:
        _report_unchecked("the system does not tell the user of a connection: allow AF_NETLINK and load tcp_diag")
        return None


def create_outbound_users(users: UserSettings | None, access: PortAccess, cleanup: ExitStack) -> OutboundUsers | None:
    """The check for one process.

    Raises:
        OSError: the kernel does not tell the owners of sockets.
    """
    if users is None or access.users is None:
        return None
    owners = cleanup.enter_context(closing(SocketOwners()))
    return OutboundUsers(users, access.users, owners.find)


def _application_addresses(settings: SidecarSettings) -> tuple[Address, ...]:
    upstream = settings.upstream
    if upstream is None or settings.finds_upstream:
        return ()
    if upstream.host == "localhost" or upstream.port in settings.loopback_ports or is_wildcard_host(upstream.host):
        return Address("127.0.0.1", upstream.port), Address("::1", upstream.port)
    return (upstream,) if is_ip_literal(upstream.host) else ()


def _report_unchecked(cause: str) -> None:
    problem = (
        f"every user of this machine can call with this sidecar's identity, because {cause}, "
        f"or accept this with {FLAG} '{ALL_USERS}'"
    )
    logger.warning("%s", problem)
    process_problems().set(ProblemKind.UNCHECKED_USERS, FLAG, problem)
