"""How this user's proxies and scripts reach the control plane on this machine: a descriptor file and a Unix socket.

Only this user can open the socket (0600) and its directory (0700), so no credential is necessary. The socket is for
scripts and curl. meshd's own commands use the local descriptor, which works for any state directory.
"""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from pathlib import Path

import attrs
import trio

from meshd.app.control.ca import Ca
from meshd.app.control.startup import Ports, Startup
from meshd.app.process.runtime import ProcessDependencies
from meshd.control import discovery
from meshd.control.api.listener import ApiListener
from meshd.control.autosave import RETRY_INTERVAL
from meshd.control.ca.authority import Authority
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.net.address import Address, is_wildcard_host
from meshd.net.http.handler import Handler
from meshd.net.network import SocketNetwork
from meshd.net.unix import listen_unix

logger = logging.getLogger(__name__)
SOCKET = "control.sock"


@attrs.define(eq=False)
class ControlPlaneDescriptor:
    """The file by which this user's proxies find a control plane without a flag."""

    authority: Authority
    secret: str = attrs.field(repr=False)
    api: Address
    console: Address | None
    state: Path
    directory: Path
    """The directory of descriptors."""
    _written: discovery.LocalDescriptor | None = attrs.field(default=None, init=False)
    _has_failed: bool = attrs.field(default=False, init=False)

    async def retry(self) -> None:
        """Repeat a ``publish`` that has failed at the start, as on a full disk, until it succeeds."""
        while self._has_failed:
            await trio.sleep(RETRY_INTERVAL)
            self.publish()

    def publish(self) -> None:
        """Write the control plane's address and root certificates. Call it again after each change.

        The control plane also works without this file, for example for a user without a home directory.
        """
        host = "127.0.0.1" if is_wildcard_host(self.api.host) else self.api.host
        descriptor = discovery.make_descriptor(
            f"https://{Address(host, self.api.port)}",
            self.authority.trust_domain,
            self.authority.bundle.pem,
            self.secret,
            console=str(self.console or ""),
            state=str(self.state.absolute()),
        )
        try:
            written = discovery.write(self.directory, descriptor)
        except ConfigError as error:
            if self._has_failed:
                return
            self._has_failed = True
            logger.warning(
                "proxies on this machine cannot find this control plane: start them with --control %s, or set "
                "XDG_RUNTIME_DIR to a directory that you can write",
                descriptor.url,
                extra={"reason": str(error)},
            )
            return
        self._has_failed = False
        if written:
            self._written = descriptor
        elif self._written is None:
            logger.warning(
                "proxies without --control use another control plane of yours, which started first; for this one, start "
                "them with --control %s",
                descriptor.url,
            )

    def remove(self) -> None:
        """Remove the descriptor, if it belongs to this control plane."""
        if self._written is not None:
            discovery.remove(self.directory, self._written)


def advertise(startup: Startup, ca: Ca, ports: Ports) -> None:
    """Tell this user's proxies where the control plane is, until it ends."""
    if startup.settings.advertise_locally:
        state, directory = ca.authority.state, discovery.runtime_directory(os.environ)
        addresses = ports.api.address, ports.console_address
        descriptor = ControlPlaneDescriptor(ca.authority, ca.secret, *addresses, state, directory)
        descriptor.publish()
        ca.on_trust.add(descriptor.publish)
        startup.cleanup.callback(descriptor.remove)
        startup.add_jobs(descriptor.retry)


async def serve_owner(deps: ProcessDependencies, handler: Handler, state: Path) -> None:
    """Serve the socket until cancelled, if the system supports it. The control plane also works without it.

    Cancellation: the socket is closed and removed.
    """
    network = deps.network
    if not isinstance(network, SocketNetwork):
        return
    path = state.absolute() / SOCKET  # noqa: ASYNC240 - it reads no file; the path identifies clients (``Caller.is_owner``)
    try:
        sock = listen_unix(path, mode=0o600)
    except ConfigError as error:
        logger.info("there is no socket for the control plane's own user", extra={"error": str(error)})
        return

    try:
        await ApiListener(handler, deps.timers).serve(network.hold_listener(sock, Address(str(path), 0)))
    finally:
        with suppress(OSError):
            files.remove(path)
