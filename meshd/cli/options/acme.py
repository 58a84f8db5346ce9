"""The options for automatic certificates (ACME)."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, NamedTuple
from urllib.parse import urlsplit

import typer

from meshd.app.settings import LETS_ENCRYPT, AcmeSettings
from meshd.cli.options import parsers
from meshd.text import from_base64url

EAB_KEY_FLAG = "--acme-eab-key-file"


def email(text: str) -> str:
    """Parse an email address. "" (the default) is allowed."""
    if text and re.fullmatch(r"[\x21-\x7e]+@[A-Za-z0-9.-]+", text) is None:
        raise typer.BadParameter(f"{text!r} is not an email address: expected NAME@DOMAIN, as in you@example.com")
    return text


def directory(text: str) -> str:
    """Parse the URL of an ACME directory."""
    try:
        parts = urlsplit(text)
        valid = parts.scheme == "https" and bool(parts.hostname) and parts.port != 0
    except ValueError:
        valid = False
    if not valid or not text.isascii() or not text.isprintable() or parts.username is not None:
        raise typer.BadParameter(f"{text!r} is not the URL of an ACME directory: expected https://HOST[:PORT]/PATH")
    return text


class AcmeFlags(NamedTuple):
    """The options of ``--acme``."""

    acme: Annotated[
        str,
        typer.Option(
            "--acme",
            parser=email,
            metavar="EMAIL",
            help="Order a certificate for each host of a Gateway whose tls names none. The address is the contact "
            "of your account; Let's Encrypt sends no warning before a certificate expires. You accept the terms of "
            "service of the authority.",
        ),
    ] = ""
    acme_directory: Annotated[
        str,
        typer.Option(
            "--acme-directory",
            parser=directory,
            metavar="URL",
            help="The ACME directory of the authority.",
            show_default="Let's Encrypt",
        ),
    ] = LETS_ENCRYPT
    acme_ca_file: Annotated[
        Path | None,
        parsers.file_option(
            "--acme-ca-file",
            help="The root certificates (PEM) for connections to a private authority.",
            show_default="those of the system",
        ),
    ] = None
    acme_eab_kid: Annotated[
        str,
        typer.Option(
            "--acme-eab-kid",
            metavar="ID",
            help="The key ID of your existing account, if the authority needs one (external account binding).",
        ),
    ] = ""
    acme_eab_key_file: Annotated[
        Path | None,
        parsers.file_option(
            EAB_KEY_FLAG,
            help="A file with the HMAC key of this account, in the form in which the authority shows it (base64url).",
        ),
    ] = None

    def settings(self) -> AcmeSettings | None:
        """The settings of these flags; None without ``--acme``."""
        if not self.acme:
            if self.acme_ca_file or self.acme_eab_kid or self.acme_eab_key_file or self.acme_directory != LETS_ENCRYPT:
                raise typer.BadParameter("the options of ACME need --acme EMAIL", param_hint="--acme")
            return None
        if bool(self.acme_eab_kid) != bool(self.acme_eab_key_file):
            raise typer.BadParameter(f"give both --acme-eab-kid and {EAB_KEY_FLAG}", param_hint=EAB_KEY_FLAG)
        if self.acme_ca_file is not None and "BEGIN CERTIFICATE" not in parsers.read_file(self.acme_ca_file):
            raise typer.BadParameter(f"{self.acme_ca_file} contains no PEM certificate", param_hint="--acme-ca-file")
        key = b"" if self.acme_eab_key_file is None else _decode_key(parsers.read_file(self.acme_eab_key_file))
        return AcmeSettings(self.acme, self.acme_directory, self.acme_ca_file, self.acme_eab_kid, key)


def _decode_key(text: str) -> bytes:
    """Decode an HMAC key. Authorities print it as base64url, some of them as base64."""
    text = text.strip().replace("+", "-").replace("/", "_").rstrip("=")
    if re.fullmatch(r"[A-Za-z0-9_-]{16,}", text) is None or len(text) % 4 == 1:
        raise typer.BadParameter("the file does not contain a base64url key", param_hint=EAB_KEY_FLAG)
    return from_base64url(text)
