"""Runs the user's own ``docker`` command, so that their context, credentials and variables apply."""

from __future__ import annotations

import json
import shlex
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import attrs
import trio

from meshd.cli.child_output import relay_to
from meshd.errors import UNREACHABLE, MeshdError, StartError, describe_os_error
from meshd.features.docker.capture.containers import ROLE
from meshd.features.rollouts.deploy.project import Replica
from meshd.units import MIB, SECONDS

QUERY_TIMEOUT: Final = 120 * SECONDS
EXIT_TIMEOUT: Final = 10 * SECONDS
MAX_LINE_SIZE: Final = 64 * MIB
"""As for other responses of the control plane."""
HELPER_FLAGS: Final = (
    *("--rm", "--init", "--pull=never", "--cap-drop=ALL", "--read-only", "--no-healthcheck"),
    *("--tmpfs=/var/lib/meshd", "--log-driver=none"),
)
"""For the short-lived containers of this command."""
APPLICATION_USER: Final = "65532"
"""The connections of the sidecar's own user are not captured."""


class DockerError(MeshdError):
    """A command has failed."""


@attrs.frozen
class Helper:
    """A process that runs until its input ends, and so never outlives this command for long."""

    process: trio.Process

    async def exchange(self, line: bytes) -> bytes:
        """Send a line, and return the line of its response.

        Raises:
            DockerError: it has ended, or does not respond.
        """
        stdin, stdout, stderr = self.process.stdin, self.process.stdout, self.process.stderr
        assert stdin is not None
        assert stdout is not None
        assert stderr is not None
        with trio.move_on_after(QUERY_TIMEOUT):
            with suppress(trio.BrokenResourceError):
                await stdin.send_all(line + b"\n")
            response = bytearray()
            while len(response) < MAX_LINE_SIZE and (data := await stdout.receive_some()):
                response += data
                if response.endswith(b"\n"):
                    return bytes(response)
            await self.process.wait()
            raise DockerError(_decode(await stderr.receive_some()) or "the connection has ended")
        raise DockerError(f"no response within {QUERY_TIMEOUT:g} s")

    async def aclose(self) -> None:
        with trio.move_on_after(EXIT_TIMEOUT) as scope:
            scope.shield = True
            for stream in (self.process.stdin, self.process.stdout, self.process.stderr):
                assert stream is not None
                await stream.aclose()
            await self.process.wait()
        self.process.kill()


@attrs.frozen
class Docker:
    """All methods raise ``DockerError`` for a command that fails."""

    program: str = "docker"

    async def run(self, *arguments: str, timeout: float = QUERY_TIMEOUT) -> str:  # noqa: ASYNC109 - for its message
        """Return the output of a command."""
        result = await self._run(arguments, timeout, capture_stdout=True, capture_stderr=True)
        if result.returncode:
            raise DockerError(f"`docker {arguments[0]}` has failed: {_decode(result.stderr)}")
        return _decode(result.stdout)

    async def attempt(self, *arguments: str) -> str:
        """Return the output and the messages of a command, whatever its exit code is."""
        result = await self._run(arguments, QUERY_TIMEOUT, capture_stdout=True, stderr=subprocess.STDOUT)
        return _decode(result.stdout)

    async def show(self, *arguments: str, timeout: float) -> None:  # noqa: ASYNC109 - for its message
        """Run a command that prints its own progress."""
        # The deployment continues if its terminal is closed.
        ignore_hangup = partial(signal.signal, signal.SIGHUP, signal.SIG_IGN)
        with relay_to(sys.stderr) as (output,):
            result = await self._run(arguments, timeout, stdout=output, stderr=output, preexec_fn=ignore_hangup)
        if result.returncode:
            raise DockerError(f"`docker {shlex.join(arguments)}` has failed")

    async def _run(
        self, arguments: Sequence[str], seconds: float, **streams: object
    ) -> subprocess.CompletedProcess[bytes]:
        with trio.move_on_after(max(seconds, 0)):
            try:
                # Without input, Compose cannot get the consent to recreate a volume.
                return await trio.run_process([self.program, *arguments], stdin=b"", check=False, **streams)  # type: ignore[call-overload, no-any-return, arg-type, unused-ignore]
            except OSError as error:
                hint = "run this command where you run `docker compose`. docs/traffic/deploy.md shows how to install it"
                raise StartError(f"docker cannot be started ({describe_os_error(error)}): {hint}") from error
        raise DockerError(f"`docker {arguments[0]}` did not finish in time")

    async def list_containers(self, label: str) -> list[Replica]:
        """Return the containers with a label, the oldest first, and without those of ``docker compose run``."""
        listing = ("ps", "--all", "--quiet", "--no-trunc", "--filter", f"label={label}")
        try:
            identifiers = await self.run(*listing)
        except DockerError as error:
            raise StartError(str(error), exit_code=UNREACHABLE) from error
        if not identifiers:
            return []
        try:
            text = await self.run("container", "inspect", *identifiers.split())
        except DockerError:
            if await self.attempt(*listing) == identifiers:
                raise
            # A container was removed between the two commands.
            return await self.list_containers(label)
        replicas = sorted(map(Replica.of, json.loads(text)), key=lambda each: each.created)
        return [each for each in replicas if not each.container.is_one_off]

    async def command_beside(self, container: str, program: str, *arguments: str) -> tuple[str, ...]:
        """Return the arguments that run a program of meshd's image in the network of a container.

        The application's image may have no programs, and its sidecar may run outside of that network.
        """
        images = await self.run("ps", "--filter", f"label={ROLE}", "--format={{.Image}}")
        if not images:
            raise DockerError("no container of the mesh is running")
        flags = (
            *HELPER_FLAGS,
            f"--network=container:{container}",
            f"--user={APPLICATION_USER}",
            f"--entrypoint={program}",
        )
        return "run", *flags, images.split()[0], *arguments

    async def start_helper(self, *arguments: str) -> Helper:
        """The caller closes it."""
        return await start_helper([self.program, *arguments])


async def start_helper(command: Sequence[str]) -> Helper:
    """The caller closes it."""
    pipe = subprocess.PIPE
    # In its own session, it does not get the signal of Ctrl-C, and ends in order.
    process = await trio.lowlevel.open_process(command, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True)
    return Helper(process)


def _decode(output: bytes | bytearray) -> str:
    return output.decode(errors="replace").strip()
