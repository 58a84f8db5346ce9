"""Decides which users of a machine may call with the identity of a sidecar, at its outbound port and its bound ports.

These are the users whom the admin interface trusts (``net/access.py``), the application, and those of
``--outbound-user``. The application is known in two ways:

* It is the user who listens at ``--upstream``.
* It is each process of the systemd unit with the service's name. Only root can create that unit. This covers an
  application that calls its database before it listens, and workers that have another user than their listener.

Captured connections are not checked, because root has chosen them with ``meshd capture``. Nor are clients on other
machines, which reach only a port that a flag has opened for them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.disk.files import user_name
from meshd.net import linux
from meshd.net.access import OVERFLOW_USER, ROOT, TrustedUsers
from meshd.net.address import Address, is_local_client, is_loopback
from meshd.net.socket_owners import SocketOwner, find_listening_user
from meshd.units import SECONDS

FLAG: Final = "--outbound-user"
ALL_USERS: Final = "*"
ALLOWED_TTL: Final = 10 * SECONDS
"""After this time, a user who was removed from a group is refused."""
MAX_ALLOWED: Final = 256
"""Each session and each start of a unit is another owner."""
UNIT_DIRECTORIES: Final = (Path("/sys/fs/cgroup/system.slice"), Path("/sys/fs/cgroup/unified/system.slice"))
SHARED_UNITS: Final = frozenset({"atd", "cron", "crond", "ssh", "sshd"})
"""They run the commands of all users."""


@attrs.frozen
class UserSettings:
    """What a sidecar's flags say about the users of its application."""

    service: str = ""
    application: tuple[Address, ...] = ()
    """The IP addresses at which it may listen, in the order in which the sidecar tries them."""
    named: tuple[str, ...] = ()
    """Names and numbers of users."""


@attrs.frozen
class UserRefusal:
    """``client`` is short, and names the same client in each refusal."""

    client: str
    reason: str


@attrs.define(eq=False)
class OutboundUsers:
    """One for each engine of a sidecar that checks users."""

    settings: UserSettings
    _trusted: TrustedUsers
    find_owner: Callable[[Address, Address], SocketOwner | None]
    """Gets the addresses of a client and its server. The client may close its socket at any time, so ask only once."""
    _find_listening_user: Callable[[Address], int | None] = find_listening_user
    _unit_directories: tuple[Path, ...] = UNIT_DIRECTORIES
    _allowed: dict[SocketOwner | None, float] = attrs.field(factory=dict, init=False)
    """With the time until which the decision holds."""
    _application_user: int | None = attrs.field(default=None, init=False)
    """It stays known while the application restarts, or finishes its requests."""
    _lookup: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    """Other users must not be able to occupy the threads that resolve names."""

    def is_allowed_nowait(self, owner: SocketOwner | None, now: float) -> bool:
        """Whether ``check`` has recently allowed this owner."""
        return now < self._allowed.get(owner, now)

    async def check(self, peer: Address, local: Address, owner: SocketOwner | None) -> UserRefusal | None:
        """Why a connection is refused; None if it is allowed."""
        if owner is None:
            if is_loopback(local.host) or is_local_client(peer, local):
                return _unknown_user("the system does not tell the user of a connection")
            return None
        refusal = await self._check_owner(owner)
        if refusal is None:
            if len(self._allowed) >= MAX_ALLOWED:
                self._allowed.clear()
            self._allowed[owner] = trio.current_time() + ALLOWED_TTL
        return refusal

    async def _check_owner(self, owner: SocketOwner) -> UserRefusal | None:
        user = owner.user
        if owner.control_group in self._find_units():
            return None
        if user is None:
            return _unknown_user("a client closed its connection before the sidecar could find its user")
        if user == OVERFLOW_USER and not self._trusted.sees_all_users:
            return _unknown_user(
                "the sidecar's user namespace (PrivateUsers= in systemd) hides the user of a connection"
            )
        # A proxy of an allowed user would pass the identity on to its own clients.
        if not owner.is_forwarded and user in (ROOT, self._trusted.user, self._find_application_user()):
            return None
        async with self._lookup:
            name = await trio.to_thread.run_sync(user_name, user, abandon_on_cancel=True)
            if name in self.settings.named or str(user) in self.settings.named:
                return None
            if not owner.is_forwarded and await self._trusted.check(user) is None:
                return None
        client = f"a proxy of the user {name}" if owner.is_forwarded else f"the user {name}"
        return UserRefusal(client, f"{client} may not call with this sidecar's identity: {_hint(name)}")

    def _find_units(self) -> Iterator[int]:
        service = self.settings.service
        if service and service not in SHARED_UNITS:
            for directory in self._unit_directories:
                with suppress(OSError):
                    yield (directory / f"{service}.service").stat().st_ino

    def _find_application_user(self) -> int | None:
        for address in self.settings.application:
            # A listener for all addresses would also match the address of another machine.
            if _is_own_address(address.host) and (user := self._find_listening_user(address)) is not None:
                self._application_user = user
                break
        return self._application_user


def _is_own_address(host: str) -> bool:
    return is_loopback(host) or any(network.startswith(f"{host}/") for network in linux.attached_networks())


def _hint(name: str) -> str:
    return f"to allow it, start the sidecar with {FLAG} {name}"


def _unknown_user(cause: str) -> UserRefusal:
    return UserRefusal("an unknown user", f"{cause}: to allow all users, start the sidecar with {FLAG} '{ALL_USERS}'")
