"""The libraries that an installation may lack, because some systems have no wheels for them."""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import Final

BCRYPT_LIBRARY: Final = "bcrypt"
BROTLI_LIBRARY: Final = "brotlicffi"
LUA_LIBRARY: Final = "lupa.luajit21"
"""lupa has no LuaJIT on macOS and on some CPUs."""
PCRE_LIBRARY: Final = "pcre2"


@cache
def library_problem(module: str) -> str:
    """Import a library. Returns "" or, after a failure, words that begin with "needs"."""
    package = module.partition(".")[0]
    try:
        import_module(module)
    except ImportError as error:
        is_missing = isinstance(error, ModuleNotFoundError) and error.name == package
        state = "is not installed" if is_missing else f"does not work here ({error})"
        return f"needs the Python package {package}, which {state}"
    return ""
