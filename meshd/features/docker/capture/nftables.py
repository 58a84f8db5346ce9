"""Runs commands of nftables in this process, with libnftables(3). Linux only.

A table with an owner ends with the socket that has created it, so the program ``nft`` cannot create one for the agent.
"""

from __future__ import annotations

import ctypes
from typing import Final

from meshd.errors import StartError

LIBRARY: Final = "libnftables.so.1"
_OUTPUT_HANDLE: Final = 1 << 3
"""Source: ``nftables/libnftables.h``."""


class Nftables:
    """One socket to the kernel. All methods block, and only one thread may use it at a time.

    Raises:
        StartError: the library is missing, or a command has failed.
    """

    def __init__(self) -> None:
        try:
            library = self._library = ctypes.CDLL(LIBRARY)
        except OSError as error:
            raise StartError(f"{LIBRARY} is missing") from error
        library.nft_ctx_new.restype = ctypes.c_void_p
        library.nft_ctx_get_output_buffer.restype = library.nft_ctx_get_error_buffer.restype = ctypes.c_char_p
        self._context = ctypes.c_void_p(library.nft_ctx_new(0))
        library.nft_ctx_buffer_output(self._context)
        library.nft_ctx_buffer_error(self._context)
        library.nft_ctx_output_set_flags(self._context, _OUTPUT_HANDLE)

    def run(self, commands: str) -> str:
        """Run commands as one transaction, and return their output."""
        # The library returns the previous output for a command that prints nothing, unless its buffer is reset.
        self._library.nft_ctx_unbuffer_output(self._context)
        self._library.nft_ctx_buffer_output(self._context)
        status = self._library.nft_run_cmd_from_buffer(self._context, commands.encode())
        output: bytes = self._library.nft_ctx_get_output_buffer(self._context) or b""
        errors: bytes = self._library.nft_ctx_get_error_buffer(self._context) or b""
        if status:
            raise StartError(f"nft: {': '.join(errors.decode(errors='replace').splitlines()[:2])}")
        return output.decode(errors="replace")

    def accepts(self, commands: str) -> bool:
        """Whether the kernel would accept commands. Nothing changes."""
        self._library.nft_ctx_set_dry_run(self._context, 1)
        try:
            self.run(commands)
        except StartError:
            return False
        finally:
            self._library.nft_ctx_set_dry_run(self._context, 0)
        return True

    def list_tables(self) -> set[str]:
        """The family and name of each table."""
        return {" ".join(line.split()[1:3]) for line in self.run("list tables").splitlines()}
