"""Creates keys and certificate requests in a short-lived child process, so that a sidecar does not load the crypto library.

The cryptographic library needs 9 MB as long as its process runs, and a sidecar needs it only for a moment, twice a
day. Therefore a child process creates the key and the request, and checks the issued certificate. The key is passed
through a pipe, and never written to a disk or sent to another machine. A child runs for one *session*, a join or a
renewal, and responds to several requests.

Callers use the interface ``KeyMaker``. This module implements it with a child process, and
``certs/x509/crypto.py`` within the process (control plane, tests).
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

import trio

from meshd.certs.x509.parser import CertificateSummary, KeyAndRequest
from meshd.errors import IdentityError
from meshd.internals.switch import without_settings
from meshd.text import json_object
from meshd.units import SECONDS

CHILD_DEADLINE = 30 * SECONDS
"""A child needs 0.2 s, or more on a machine without free memory."""
EXIT_TIMEOUT = 2 * SECONDS
"""The time for a child to end after its last request. Then it is killed."""
KILL_TIMEOUT = 10 * SECONDS
"""The time for a killed child to disappear, which may be late on a busy machine."""
MAX_REPLY_SIZE = 1024 * 1024


class Keys(Protocol):
    """Creates keys and reads certificates within a session."""

    async def make(self) -> KeyAndRequest:
        """Create a new P-256 key and a request for it, with an empty subject and no names.

        Raises:
            IdentityError: the key could not be created.
        """
        ...

    async def describe(self, pem: str) -> tuple[CertificateSummary, ...]:
        """Return a summary of every certificate in a PEM text, in the same order.

        Raises:
            IdentityError: the text contains no valid certificate.
        """
        ...

    async def accept(self, key_pem: str, chain_pem: str, bundle_pem: str) -> CertificateSummary:
        """Check that a chain was issued for this key below a root of the bundle. Return the summary of the leaf.

        Raises:
            IdentityError: it was not.
        """
        ...

    async def sign(self, key_pem: str, text: str) -> str:
        """Sign a text. Return base64.

        Raises:
            IdentityError: the key cannot be used.
        """
        ...


class KeyMaker(Protocol):
    """Opens sessions."""

    def session(self) -> AbstractAsyncContextManager[Keys]:
        """Open a session until the end of the block."""
        ...


class ChildKeyMaker:
    """A ``KeyMaker`` that uses a child process."""

    def __init__(self, command: tuple[str, ...] = ()) -> None:
        """``command`` replaces meshd's own module."""
        self._command = command or (sys.executable, "-m", "meshd.certs.x509.crypto")

    @contextlib.asynccontextmanager
    async def session(self) -> AsyncIterator[Keys]:
        """See ``KeyMaker``. The child starts with the first request, and has ended after the block."""
        child = KeyChild(self._command)
        try:
            yield child
        finally:
            await child.aclose()


class KeyChild:
    """A child process that implements ``Keys``. Created by ``ChildKeyMaker``."""

    def __init__(self, command: tuple[str, ...]) -> None:
        self._command = command
        self._process: trio.Process | None = None

    async def make(self) -> KeyAndRequest:
        reply = await self._request({"do": "make"})
        key, csr = reply.get("key_pem"), reply.get("csr_pem")
        if not isinstance(key, str) or not isinstance(csr, str):
            raise IdentityError("the child process for keys returned no key")
        return KeyAndRequest(key, csr)

    async def describe(self, pem: str) -> tuple[CertificateSummary, ...]:
        return _summaries(await self._request({"do": "describe", "pem": pem}))

    async def accept(self, key_pem: str, chain_pem: str, bundle_pem: str) -> CertificateSummary:
        request = {"do": "accept", "key": key_pem, "chain": chain_pem, "bundle": bundle_pem}
        summaries = _summaries(await self._request(request))
        if len(summaries) != 1:
            raise IdentityError("the child process for keys returned no valid response")
        return summaries[0]

    async def sign(self, key_pem: str, text: str) -> str:
        return str((await self._request({"do": "sign", "key": key_pem, "text": text})).get("signature"))

    async def aclose(self) -> None:
        """End the child, and kill it if it does not end.

        This takes a limited time, and is not interrupted by a cancellation.
        """
        process = self._process
        if process is None:
            return
        assert process.stdin is not None
        with trio.CancelScope(shield=True, deadline=trio.current_time() + EXIT_TIMEOUT + KILL_TIMEOUT):
            with trio.move_on_after(EXIT_TIMEOUT):
                await process.stdin.aclose()
                await process.wait()
            if process.returncode is None:
                process.kill()
                await process.wait()
            for stream in (process.stdout, process.stderr):
                assert stream is not None
                await stream.aclose()
        self._process = None

    async def _request(self, request: dict[str, str]) -> dict[str, Any]:
        try:
            with trio.fail_after(CHILD_DEADLINE):
                process = await self._ensure_started()
                assert process.stdin is not None
                await process.stdin.send_all(json.dumps(request).encode() + b"\n")
                line = await self._read_line(process)
        except trio.TooSlowError as error:
            raise IdentityError(f"the child process for keys did not respond within {CHILD_DEADLINE:.0f} s") from error
        except trio.BrokenResourceError as error:
            raise IdentityError(f"the child process for keys has ended: {await self._last_error_line()}") from error
        except OSError as error:
            raise IdentityError(f"the child process for keys cannot be started: {error.strerror}") from error
        if not line:
            raise IdentityError(f"the child process for keys has ended: {await self._last_error_line()}")
        return _reply(line)

    async def _ensure_started(self) -> trio.Process:
        if self._process is None:
            self._process = await trio.lowlevel.open_process(
                self._command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                env=child_environment(),
            )
        return self._process

    async def _read_line(self, process: trio.Process) -> bytes:
        """Return the next line; b"" if the child has ended."""
        assert process.stdout is not None
        line = b""
        while piece := await process.stdout.receive_some():
            line += piece
            if line.endswith(b"\n"):
                return line
            if len(line) > MAX_REPLY_SIZE:
                break
        return b""

    async def _last_error_line(self) -> str:
        process = self._process
        if process is None or process.stderr is None:
            return "no message"
        output = b""
        with trio.move_on_after(EXIT_TIMEOUT):
            while len(output) < MAX_REPLY_SIZE and (piece := await process.stderr.receive_some()):
                output += piece
        return output.decode("utf-8", "replace").strip().rpartition("\n")[2][:200] or "no message"


def _reply(line: bytes) -> dict[str, Any]:
    reply = json_object(line)
    if reply is None:
        raise IdentityError("the child process for keys returned no valid response")
    if refused := reply.get("refused"):
        raise IdentityError(str(refused))
    return reply


def _summaries(reply: dict[str, Any]) -> tuple[CertificateSummary, ...]:
    try:
        return tuple(CertificateSummary(**fields) for fields in reply["facts"])
    except (KeyError, TypeError) as error:
        raise IdentityError("the child process for keys returned no valid response") from error


def child_environment() -> dict[str, str]:
    """Return the environment for a child that runs a module of meshd. It lacks the flags, which may be secrets."""
    # A single-file program unpacks itself into a directory that only sys.path contains, and the child must find the
    # same modules. PYTHONSAFEPATH excludes the working directory.
    directories = [path for path in sys.path if path]
    return {**without_settings(os.environ), "PYTHONPATH": os.pathsep.join(directories), "PYTHONSAFEPATH": "1"}
