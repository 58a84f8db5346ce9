"""Changes a zone with a program of the user. The arguments are those of lego's provider ``exec``, so its scripts work."""

from __future__ import annotations

import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.certs.acme.dns.abc import Credentials, TxtRecord
from meshd.certs.acme.problems import DNS_PROVIDER, MAX_DETAIL_LENGTH, AcmeError
from meshd.errors import describe_os_error
from meshd.masking import mask_output
from meshd.text import mask_unprintable
from meshd.units import KIB, MINUTES, SECONDS

COMMAND_TIMEOUT: Final = 5 * MINUTES
KILL_TIMEOUT: Final = 1 * SECONDS
MAX_OUTPUT_SIZE: Final = 64 * KIB
"""Bytes at the end of the program's output that are searched for its last line."""


def last_line(output: str, environment: Mapping[str, str]) -> str:
    """The last line of a program's output, without any part of the secrets in its variables, also if they are encoded."""
    return mask_unprintable(mask_output(output, environment).strip().rpartition("\n")[2], " ")[:MAX_DETAIL_LENGTH]


@attrs.frozen
class Command:
    """A ``DnsProvider``. ``environment``: the variables for the program."""

    _program: Path
    _credentials: Credentials
    _environment: Mapping[str, str] = attrs.field(repr=False)

    async def add(self, record: TxtRecord) -> None:
        """See ``DnsProvider``."""
        await self._run("present", record)

    async def remove(self, record: TxtRecord) -> None:
        """See ``DnsProvider``."""
        await self._run("cleanup", record)

    async def _run(self, action: str, record: TxtRecord) -> None:
        credentials, name = self._credentials(), f"{self._program} {action}"
        arguments = [str(self._program), action, f"{record.name}.", record.value]
        environment = {**self._environment, "ACME_DNS_ZONE": record.zone, "ACME_DNS_CREDENTIALS": credentials}
        try:
            with trio.fail_after(COMMAND_TIMEOUT):
                code, output = await _run_program(arguments, environment)
        except trio.TooSlowError:
            raise AcmeError(
                DNS_PROVIDER, f"{name} did not finish within {COMMAND_TIMEOUT / MINUTES:g} minutes"
            ) from None
        except OSError as error:
            raise AcmeError(DNS_PROVIDER, f"{self._program} cannot be started: {describe_os_error(error)}") from error
        except ValueError:
            raise AcmeError(DNS_PROVIDER, "the credentials contain a null character") from None
        if code:
            detail = f"{name} exited with code {code}: {last_line(output, environment)}"
            raise AcmeError(DNS_PROVIDER, detail.rstrip(": "))


async def _run_program(arguments: list[str], environment: Mapping[str, str]) -> tuple[int, str]:
    """The exit code, and the end of the output. Cancellation: the program is killed."""
    process = await trio.lowlevel.open_process(
        arguments, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    assert process.stdout is not None
    output = b""
    try:
        async with process.stdout as stream:
            async for data in stream:
                output = (output + data)[-MAX_OUTPUT_SIZE:]
        return await process.wait(), output.decode(errors="replace")
    finally:
        process.kill()
        with trio.move_on_after(KILL_TIMEOUT, shield=True):
            await process.wait()
