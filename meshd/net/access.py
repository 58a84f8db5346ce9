"""Decides who may use meshd's own ports: the admin interface, the console, and the pages with metrics.

Users: every user of a machine can connect to a loopback port, but Linux reports who owns the client's socket. meshd
trusts its own user, the members of its group, and root. The processes of a pod or container belong together, whatever
their users are, so no user is checked there.

The owner's secret: gVisor does not report users, and a browser on Windows has no socket in WSL. So a local client can
also prove that it is meshd's user with a secret that only this user can read.

Forwarded requests: a proxy connects from sockets of its own user, for clients that may be anywhere. So its requests are
never local, also in a pod. meshd's proxies mark their sockets (``linux.mark_forwarded``), and others add a header.

Networks: metrics name the services of a mesh and their addresses, so clients with public addresses get none.
"""

from __future__ import annotations

import logging
import os
import pwd
import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Final, Protocol

import attrs
import trio

from meshd.disk.files import user_name
from meshd.net import linux
from meshd.net.abc import Connection
from meshd.net.address import Address, is_local_client, is_loopback, is_private_address
from meshd.net.log_limit import LogLimit
from meshd.net.namespace import open_socket
from meshd.net.socket_owners import SocketOwner, find_owner

log = logging.getLogger(__name__)

CONTAINER_VARIABLE: Final = "MESHD_CONTAINER"
"""meshd's image sets it to ``true``."""
CREDENTIAL_VARIABLE: Final = "MESHD_ADMIN_CREDENTIAL"
"""A secret with which any client can use the admin interface. Commands send it."""
OWNER_HEADER: Final = "x-meshd-owner-token"
"""Has the owner's secret."""
FORWARDING_HEADERS: Final = (
    b"forwarded",
    b"via",
    b"x-forwarded-for",
    b"x-forwarded-host",
    b"x-forwarded-proto",
    b"x-real-ip",
)
ROOT: Final = 0
OVERFLOW_USER: Final = 65534
"""In a user namespace, all users outside of it have this ID (``man 7 user_namespaces``)."""
ALL_USER_IDS: Final = 2**32 - 1


class Headers(Protocol):
    """The headers of a request."""

    def get(self, name: bytes) -> bytes | None:
        """The value of a header; None when it is absent."""


def find_groups(user: int) -> list[int]:
    """The groups of a user in the system's database. This may block, for example with LDAP."""
    try:
        entry = pwd.getpwuid(user)
        return os.getgrouplist(entry.pw_name, entry.pw_gid)
    except (KeyError, OSError):
        return []


@attrs.frozen
class TrustedUsers:
    """meshd's user, the members of its group, and root."""

    user: int
    group: int
    find_groups: Callable[[int], Iterable[int]] = find_groups
    sees_all_users: bool = True
    """False in a user namespace, as with systemd's ``PrivateUsers=``."""
    _lookups: trio.CapacityLimiter = attrs.field(factory=lambda: trio.CapacityLimiter(1), init=False)
    """Other users must not be able to occupy the threads that resolve names."""

    async def check(self, owner: int | None) -> Distrust | None:
        """Why the user of a connection is not trusted; None if it is."""
        if owner is None:
            return Distrust("this connection comes from another machine, or the system does not tell its user")
        if owner == OVERFLOW_USER and not self.sees_all_users:
            return Distrust("meshd's user namespace (PrivateUsers= in systemd) hides the user of this connection")
        if owner in (ROOT, self.user):
            return None
        return await trio.to_thread.run_sync(self._check_member, owner, limiter=self._lookups, abandon_on_cancel=True)

    def _check_member(self, owner: int) -> Distrust | None:
        if self.group in self.find_groups(owner):
            return None
        import grp

        name, group = user_name(owner), str(self.group)
        with suppress(KeyError):
            group = grp.getgrgid(self.group).gr_name
        reason = f"the user {name} is not in meshd's group {group}"
        if self.group == ROOT:
            # That group gives many other rights.
            return Distrust(reason)
        return Distrust(reason, f"run `sudo usermod -aG {group} {name}`")


@attrs.frozen
class Distrust:
    """Why a client needs a credential, and how it could do without one."""

    reason: str
    hint: str = "connect as root or as meshd's user"


FORWARDED: Final = Distrust("a proxy has forwarded this request", "connect without a proxy")


def owner_headers(secret: str) -> tuple[tuple[str, str], ...]:
    """The headers with which a command proves that its user owns a port; none without a secret."""
    return ((OWNER_HEADER, secret),) if secret else ()


def can_mark_sockets() -> bool:
    """Whether the kernel has the option of ``linux.mark_forwarded``. Envoy cannot connect if it sets an unknown one."""
    if not linux.IS_LINUX:
        return False
    try:
        with open_socket(socket.AF_INET, socket.SOCK_STREAM) as sock:
            sock.setsockopt(socket.IPPROTO_IP, linux.BIND_ADDRESS_NO_PORT, 1)
    except OSError:
        return False
    return True


@attrs.frozen
class PortAccess:
    """The rules of one process."""

    users: TrustedUsers | None = None
    """None: users are not checked."""
    own_networks: Callable[[], Iterable[str]] = tuple
    """Returns the networks of the container. They count as private."""
    is_in_pod: bool = False
    """Then all addresses count as private: a cluster may give its pods any, and a pod cannot find out which."""
    admin_credential: str = attrs.field(default="", repr=False)
    log_limit: LogLimit | None = None
    owner_secret: str = attrs.field(default="", repr=False)
    find_owner: Callable[[Address, Address], SocketOwner | None] = lambda _client, _server: None
    """Gets the addresses of a client and its server."""

    @classmethod
    def of_process(cls, environ: Mapping[str, str], log_limit: LogLimit) -> PortAccess:
        """The rules for the place where this process runs.

        Only meshd's image, chart or injection can say that this is a container or a pod. Other containers may have
        several users, as a machine has.
        """
        access = cls(
            admin_credential=environ.get(CREDENTIAL_VARIABLE, ""),
            log_limit=log_limit,
            owner_secret=os.urandom(16).hex(),
            find_owner=find_owner,
        )
        is_container = environ.get(CONTAINER_VARIABLE) == "true"
        # The chart and injection set POD_IP, also for other images.
        if environ.get("KUBERNETES_SERVICE_HOST") and (is_container or environ.get("POD_IP")):
            return attrs.evolve(access, is_in_pod=True)
        if is_container:
            return attrs.evolve(access, own_networks=linux.attached_networks)
        if not linux.IS_LINUX:
            return access
        return attrs.evolve(access, users=TrustedUsers(os.geteuid(), os.getegid(), sees_all_users=_sees_all_users()))

    def is_admin_credential(self, authorization: bytes | None) -> bool:
        """Whether the value of an Authorization header has the credential of the admin interface."""
        scheme, _, credential = (authorization or b"").partition(b" ")
        return scheme.lower() == b"bearer" and _is_secret(credential, self.admin_credential)


def _is_secret(received: bytes | None, secret: str) -> bool:
    if not (received and secret):
        return False
    import hmac

    return hmac.compare_digest(received, os.fsencode(secret))


def _sees_all_users() -> bool:
    try:
        return str(ALL_USER_IDS) in Path("/proc/self/uid_map").read_text().split()
    except OSError:
        return False


class Client:
    """The client of one connection. Each question about it is decided once, when a request first needs it."""

    def __init__(self, access: PortAccess, connection: Connection) -> None:
        self.connection = connection
        self._access = access
        self._is_checked = False
        self._distrust: Distrust | None = None

    @cached_property
    def _owner(self) -> SocketOwner:
        return self._access.find_owner(self.connection.peer, self.connection.local) or SocketOwner(None)

    @cached_property
    def _has_private_address(self) -> bool:
        return self._access.is_in_pod or is_private_address(self.connection.peer.host, self._access.own_networks())

    def _is_forwarded(self, headers: Headers) -> bool:
        return any(headers.get(name) is not None for name in FORWARDING_HEADERS) or self._owner.is_forwarded

    def is_local(self, headers: Headers) -> bool:
        """Whether the sender of a request runs on this machine."""
        return is_local_client(self.connection.peer, self.connection.local) and not self._is_forwarded(headers)

    def is_private(self, headers: Headers) -> bool:
        """Whether the sender of a request runs on this machine, or in a private network."""
        if self.is_local(headers):
            return True
        # Prometheus may have a sidecar, which forwards its requests to the addresses of other workloads.
        return not is_loopback(self.connection.local.host) and self._has_private_address

    async def check_user(self, headers: Headers) -> Distrust | None:
        """Why a request needs a credential; None if its sender is trusted."""
        if self._is_owner(headers):
            return None
        if self._is_forwarded(headers):
            return FORWARDED
        if self._access.users is not None and not self._is_checked:
            self._distrust = await self._access.users.check(self._owner.user)
            self._is_checked = True
        return self._distrust

    def _is_owner(self, headers: Headers) -> bool:
        """The secret may be in the output of a command, so it is of no use on another machine."""
        has_secret = _is_secret(headers.get(OWNER_HEADER.encode()), self._access.owner_secret)
        return (
            has_secret and is_local_client(self.connection.peer, self.connection.local) and not self._owner.is_forwarded
        )

    def log_refusal(self, reason: str) -> None:
        """Tell the operator, who may not see the response."""
        if self._access.log_limit is not None:
            port, peer = self.connection.local.port, self.connection.peer.host
            extra = {"peer": peer, "reason": reason}
            self._access.log_limit.log(log, logging.INFO, "a request was refused", kind={"port": port}, extra=extra)
