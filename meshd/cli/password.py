"""``meshd password``: makes an entry for a Password, an htpasswd file or a Docker label."""

from __future__ import annotations

import sys
from typing import Annotated, Final

import typer

from meshd.errors import ConfigError
from meshd.htpasswd import MAX_BCRYPT_PASSWORD_SIZE, USER
from meshd.optional import BCRYPT_LIBRARY, library_problem
from meshd.streams import wait_for_readers
from meshd.text import NotText, read_text
from meshd.units import KIB

BCRYPT_COST: Final = 10
"""About 60 ms, which a proxy spends on each wrong password."""


def password(
    user: Annotated[str, typer.Argument(metavar="USER", help="The name that the user logs in with.")],
    compose: Annotated[bool, typer.Option("--compose", help="Write each $ as $$, for a Compose file.")] = False,
) -> None:
    """Print USER:HASH for a Password resource, an htpasswd file or the label meshd.dev/password.

    It asks for the password, or reads one line from stdin. The hash is bcrypt.
    """
    entry = ask_for_entry(user)
    print(entry.replace("$", "$$") if compose else entry)


def ask_for_entry(user: str, prompt: str = "Password") -> str:
    """``USER:HASH`` for a password from the terminal or from stdin."""
    if not (USER.fullmatch(user) and user.isprintable()):
        raise typer.BadParameter("use up to 128 characters without spaces, colons and commas, and no # or / first")
    return make_entry(user, _read_password(prompt))


def _read_password(prompt: str) -> str:
    if sys.stdin.isatty():
        wait_for_readers()
        text: str = typer.prompt(prompt, hide_input=True, confirmation_prompt=True, err=True)
    else:
        try:
            text = read_text(sys.stdin.buffer.read(KIB)).rstrip("\r\n")
        except NotText as error:
            raise typer.BadParameter("the password must be valid UTF-8") from error
    if not text.isprintable() or not 0 < len(text.encode()) <= MAX_BCRYPT_PASSWORD_SIZE:
        raise typer.BadParameter(f"the password must be one line of 1 to {MAX_BCRYPT_PASSWORD_SIZE} bytes")
    return text


def make_entry(user: str, text: str) -> str:
    """``USER:HASH`` with a new salt."""
    if problem := library_problem(BCRYPT_LIBRARY):
        raise ConfigError(f"this command {problem}: install it, or use the hash from `openssl passwd -6`")
    import bcrypt

    return f"{user}:{bcrypt.hashpw(text.encode(), bcrypt.gensalt(BCRYPT_COST)).decode()}"
