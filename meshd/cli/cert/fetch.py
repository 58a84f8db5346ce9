"""``meshd cert fetch``: gets certificates and tokens from the node agent, and can keep them up to date in files."""

from __future__ import annotations

import logging
import math
import os
import shlex
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import trio

from meshd.agent.client import Unreachable
from meshd.agent.settings import NodeAgentSocket
from meshd.agent.workload_api import SECURITY_HEADER, STREAM_LIMITS, watch_identities
from meshd.app.process.runtime import ProcessDependencies, open_dependencies
from meshd.app.process.signals import report_signals
from meshd.app.project import find_project
from meshd.app.proxy.discovery import find_agent
from meshd.app.state import AGENT_SOCKET
from meshd.certs.spiffe.svid import Identity, utc_text
from meshd.certs.workload_api.messages import WORKLOAD
from meshd.certs.x509.crypto import describe
from meshd.cli.child_output import relay_to
from meshd.cli.clients.runner import run_async
from meshd.cli.replaced import keep_replaced
from meshd.disk.files import read, write
from meshd.errors import UNREACHABLE, IdentityError, MeshdError, StartError, describe_os_error
from meshd.net.grpc.calls import ClientCall, call_unary
from meshd.net.http.h2.client import connect_h2
from meshd.net.network import SocketNetwork
from meshd.net.unix import connect_unix

logger = logging.getLogger(__name__)

RESPONSE_TIMEOUT = 30.0
"""Seconds to wait for the first response. The agent may be requesting the certificate at this moment."""
RECONNECT_DELAY = 5.0
"""Seconds between attempts to connect again to the agent."""
CERTIFICATE, KEY, ROOTS = "certificate.pem", "key.pem", "roots.pem"


@attrs.frozen
class IdentityFiles:
    """Where to store an identity, and the command to run after a change; "" for none."""

    directory: Path
    then: str = ""

    def write(self, identity: Identity) -> None:
        """Replace the files, each one atomically. A missing directory is created.

        Raises:
            StartError: they cannot be written.
        """
        try:
            self.directory.mkdir(mode=0o700, exist_ok=True)
            # The certificate is written last, because programs watch this file for changes.
            texts = {ROOTS: identity.bundle_pem, KEY: identity.key_pem, CERTIFICATE: identity.chain_pem}
            contents = {name: text.encode("ascii") for name, text in texts.items()}
            if not self._has_identity():
                keep_replaced(self.directory, contents)
            for name, data in contents.items():
                write(self.directory / name, data)
        except OSError as error:
            raise StartError(f"--write {self.directory}: {describe_os_error(error)}") from error
        if self.then:
            self._run()

    def _has_identity(self) -> bool:
        """Whether the files are those of an earlier run, and not a certificate or key of the user."""
        try:
            return bool(describe((read(self.directory / CERTIFICATE) or b"").decode("ascii", "replace"))[0].spiffe_id)
        except IdentityError:
            return False

    def _run(self) -> None:
        try:
            with relay_to(sys.stdout, sys.stderr) as (output, errors):
                process = subprocess.run(shlex.split(self.then), stdout=output, stderr=errors, check=False)  # noqa: S603 - the user wrote the command
        except (OSError, ValueError) as error:
            raise StartError(f"--then {self.then!r} cannot be run: {error}") from error
        if process.returncode:
            raise StartError(f"--then {self.then!r} failed with exit code {process.returncode}", exit_code=1)


def agent_socket(flag_value: str) -> str:
    """The agent's socket: the given one, or this machine's default.

    Raises:
        StartError: there is none (exit code 69).
    """
    is_named = flag_value or os.environ.get("SPIFFE_ENDPOINT_SOCKET")
    if not is_named and (place := find_project(os.environ)) is not None and not place.is_overridden:
        if not (place.runtime / AGENT_SOCKET).is_socket():
            problem = "no agent runs in the mesh of this `meshd up` project"
            raise StartError(f"{problem}: run `meshd agent`, or name another one with --socket", exit_code=UNREACHABLE)
        return str(place.runtime / AGENT_SOCKET)
    path = flag_value or find_agent(os.environ)
    if not path:
        hint = "run `meshd agent`, or give its socket with --socket or SPIFFE_ENDPOINT_SOCKET"
        raise StartError(f"no agent runs on this machine for this user: {hint}", exit_code=UNREACHABLE)
    return path


def fetch(
    path: str, spiffe_id: str = "", files: IdentityFiles | None = None, *, watch: bool = False
) -> list[dict[str, Any]]:
    """Get the identities of this process, and store one of them in files.

    Args:
        path: The agent's socket.
        spiffe_id: The SPIFFE ID to use; "" for all identities, with the first one in the files.
        files: Where to store it; None for nowhere.
        watch: Keep running, and write each renewed certificate.

    Raises:
        StartError: there is no agent (exit code 69), or it has no identity for this process.
    """
    rows: list[dict[str, Any]] = []

    def handle(identities: Sequence[Identity]) -> bool:
        has_rows = bool(rows)
        identity = _select_identity(identities, spiffe_id)
        rows[:] = map(_row, (identity,) if spiffe_id else identities)
        if files is not None:
            try:
                files.write(identity)
            except StartError as error:
                if not has_rows:
                    raise
                # If one reload fails, later renewals must still be written.
                logger.warning("meshd: %s; waiting for the next renewal", error)
        return watch

    if watch:
        report_signals()
    _run(partial(_watch_identities, path, handle))
    return rows


def fetch_token(path: str, audiences: Sequence[str], spiffe_id: str = "") -> str:
    """Get a token (JWT-SVID) that proves the identity of this process to these audiences.

    Raises:
        StartError: as ``fetch``.
    """
    tokens: list[str] = []

    async def get() -> None:
        request = WORKLOAD.JWTSVIDRequest(audience=audiences, spiffe_id=spiffe_id)
        async with _open_network() as (deps, network), trio.open_nursery() as connection_nursery:
            connection = await connect_unix(network, path)
            client = await connect_h2(connection, connection_nursery, timers=deps.timers, limits=STREAM_LIMITS)
            call = ClientCall(
                client.open(), "/SpiffeWorkloadAPI/FetchJWTSVID", "localhost", metadata=(SECURITY_HEADER,)
            )
            with trio.fail_after(RESPONSE_TIMEOUT):
                response = WORKLOAD.JWTSVIDResponse.FromString(await call_unary(call, request.SerializeToString()))
            tokens.append(response.svids[0].svid)
            connection_nursery.cancel_scope.cancel()

    _run(get)
    return tokens[0]


def _run(function: Callable[[], Awaitable[None]]) -> None:
    try:
        run_async(function)
    except StartError:
        raise
    except MeshdError as error:
        raise StartError(str(error), exit_code=UNREACHABLE) from error
    except trio.TooSlowError as error:
        raise StartError("the agent of this machine does not respond", exit_code=UNREACHABLE) from error


async def _watch_identities(path: str, handle: Callable[[Sequence[Identity]], bool]) -> None:
    continues, failure = True, None
    async with _open_network() as (deps, network):
        agent = NodeAgentSocket(path, partial(connect_unix, network, path), deps.timers)
        with trio.fail_after(RESPONSE_TIMEOUT) as timeout:

            def on_identities(identities: Sequence[Identity]) -> bool:
                nonlocal continues, failure
                timeout.deadline = math.inf
                try:
                    continues = handle(identities)
                except StartError as error:
                    # This error comes from the command, not from the agent.
                    continues, failure = False, error
                return continues

            while continues:
                try:
                    await watch_identities(agent, on_identities)
                except Unreachable:
                    # A process that has an identity keeps it while the agent is updated.
                    if timeout.deadline != math.inf:
                        raise
                    await trio.sleep(RECONNECT_DELAY)
    if failure is not None:
        raise failure


@asynccontextmanager
async def _open_network() -> AsyncIterator[tuple[ProcessDependencies, SocketNetwork]]:
    async with open_dependencies() as deps:
        assert isinstance(deps.network, SocketNetwork)
        yield deps, deps.network


def _row(identity: Identity) -> dict[str, Any]:
    """The identity for people and programs, without the private key."""
    return {"identity": identity.spiffe_id, "expires": utc_text(identity.not_after), "serial": identity.serial}


def _select_identity(identities: Sequence[Identity], spiffe_id: str) -> Identity:
    for each in identities:
        if spiffe_id in ("", each.spiffe_id):
            return each
    names = ", ".join(each.spiffe_id for each in identities)
    raise StartError(f"this process does not have the identity {spiffe_id}, only {names}", exit_code=1)
