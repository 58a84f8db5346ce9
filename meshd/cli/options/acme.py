"""The options for automatic certificates (ACME)."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Annotated, Literal, NamedTuple
from urllib.parse import urlsplit

import typer

from meshd.app.settings import LETS_ENCRYPT, AcmeDnsSettings, AcmeSettings
from meshd.cli.options import parsers
from meshd.durations import parse_duration
from meshd.net.address import Address, is_ip_literal
from meshd.text import from_base64url
from meshd.units import HOURS

EAB_KEY_FLAG = "--acme-eab-key-file"
DNS_FLAG = "--acme-dns"
MAX_DNS_WAIT = 1 * HOURS
"""Other orders wait meanwhile, and the slowest providers need 15 minutes."""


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
            help="Get a certificate with ACME for each Gateway host whose tls names none. EMAIL is your account's "
            "contact; Let's Encrypt sends no expiry warnings. You accept the CA's terms of service.",
        ),
    ] = ""
    acme_directory: Annotated[
        str,
        typer.Option(
            "--acme-directory",
            parser=directory,
            metavar="URL",
            help="The CA's ACME directory URL.",
            show_default="Let's Encrypt",
        ),
    ] = LETS_ENCRYPT
    acme_ca_file: Annotated[
        Path | None,
        parsers.file_option(
            "--acme-ca-file",
            help="The root certificates (PEM) for connections to a private ACME server.",
            show_default="the system's roots",
        ),
    ] = None
    acme_eab_kid: Annotated[
        str,
        typer.Option(
            "--acme-eab-kid",
            metavar="ID",
            help="The key ID for external account binding (EAB), if the CA requires it.",
        ),
    ] = ""
    acme_eab_key_file: Annotated[
        Path | None,
        parsers.file_option(
            EAB_KEY_FLAG,
            help="A file with the EAB HMAC key (base64url).",
        ),
    ] = None

    acme_dns: Annotated[
        str,
        typer.Option(
            DNS_FLAG,
            metavar="PROVIDER",
            help="Use the DNS-01 challenge with this provider, for wildcards and private hosts: cloudflare, "
            "rfc2136://HOST[:PORT] or command:PROGRAM.",
        ),
    ] = ""
    acme_dns_credentials: Annotated[
        str,
        typer.Option(
            "--acme-dns-credentials",
            metavar="TEXT",
            help="The DNS provider's API token or TSIG key. Prefer the environment variable or a file: other users can"
            " see a command line.",
        ),
    ] = ""
    acme_dns_credentials_file: Annotated[
        Path | None, parsers.file_option("--acme-dns-credentials-file", help="A file that holds these credentials.")
    ] = None
    acme_dns_secret: Annotated[
        str,
        typer.Option(
            "--acme-dns-secret",
            metavar="NAMESPACE/NAME",
            help="A Secret that holds these credentials under the key `credentials`.",
        ),
    ] = ""
    acme_dns_domains: Annotated[
        str,
        typer.Option(
            "--acme-dns-domains",
            metavar="DOMAIN,...",
            help="Use DNS-01 only for hosts in these domains.",
            show_default="all hosts",
        ),
    ] = ""
    acme_dns_resolver: Annotated[
        str,
        typer.Option(
            "--acme-dns-resolver",
            metavar="IP[:PORT]",
            help="The resolver for zone lookups. With split-horizon DNS, use a public one.",
            show_default="the system's resolver",
        ),
    ] = ""
    acme_dns_zones: Annotated[
        str,
        typer.Option(
            "--acme-dns-zones",
            metavar="ZONE,...",
            help="The public zones at the provider, if the resolver does not show them.",
            show_default="from SOA records",
        ),
    ] = ""
    acme_dns_check: Annotated[
        str,
        typer.Option(
            "--acme-dns-check",
            metavar="WHERE",
            help="Where the TXT record must appear before the validation: at the zone's `servers`, or at the `resolver`.",
            show_default="servers",
        ),
    ] = ""
    acme_dns_wait: Annotated[
        str,
        typer.Option(
            "--acme-dns-wait",
            metavar="DURATION",
            help="A fixed DNS propagation delay, at most 1h. It replaces the check, unless you set --acme-dns-check.",
        ),
    ] = ""

    def settings(self) -> AcmeSettings | None:
        """The settings of these flags; None without ``--acme``."""
        if not self.acme:
            if self != AcmeFlags():
                raise typer.BadParameter("the ACME options need --acme EMAIL", param_hint="--acme")
            return None
        if bool(self.acme_eab_kid) != bool(self.acme_eab_key_file):
            raise typer.BadParameter(f"give both --acme-eab-kid and {EAB_KEY_FLAG}", param_hint=EAB_KEY_FLAG)
        if self.acme_ca_file is not None and "BEGIN CERTIFICATE" not in parsers.read_file(self.acme_ca_file):
            raise typer.BadParameter(f"{self.acme_ca_file} contains no PEM certificate", param_hint="--acme-ca-file")
        key = b"" if self.acme_eab_key_file is None else _decode_key(parsers.read_file(self.acme_eab_key_file))
        return AcmeSettings(self.acme, self.acme_directory, self.acme_ca_file, self.acme_eab_kid, key, self._dns())

    def _dns(self) -> AcmeDnsSettings | None:
        file = self.acme_dns_credentials_file
        sources = sum(map(bool, (self.acme_dns_credentials, file, self.acme_dns_secret)))
        if not self.acme_dns:
            if any(value for name, value in self._asdict().items() if name.startswith("acme_dns_")):
                raise typer.BadParameter(f"the DNS-01 options need {DNS_FLAG} PROVIDER", param_hint=DNS_FLAG)
            return None
        provider = _dns_provider(self.acme_dns)
        if sources > 1 or not (sources or isinstance(provider, Path)):
            raise typer.BadParameter(
                "give one of --acme-dns-credentials, --acme-dns-credentials-file and --acme-dns-secret",
                param_hint=DNS_FLAG,
            )
        if file is not None and not parsers.read_file(file).strip():
            raise typer.BadParameter(f"{file} is empty", param_hint="--acme-dns-credentials-file")
        return AcmeDnsSettings(
            provider,
            self.acme_dns_credentials.strip(),
            file,
            _secret_name(self.acme_dns_secret) if self.acme_dns_secret else None,
            _domains(self.acme_dns_domains, "--acme-dns-domains"),
            _resolver(self.acme_dns_resolver) if self.acme_dns_resolver else None,
            _domains(self.acme_dns_zones, "--acme-dns-zones"),
            _wait(self.acme_dns_wait) if self.acme_dns_wait else 0.0,
            self._check(),
        )

    def _check(self) -> Literal["servers", "resolver", "none"]:
        match self.acme_dns_check.lower():
            case "" if self.acme_dns_wait:
                return "none"
            case "" | "servers":
                return "servers"
            case "resolver":
                return "resolver"
        problem = f"expected servers or resolver, not {self.acme_dns_check!r}; for no check, set only --acme-dns-wait"
        raise typer.BadParameter(problem, param_hint="--acme-dns-check")


def _wait(text: str) -> float:
    try:
        seconds = parse_duration(text)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--acme-dns-wait") from error
    if not 0 <= seconds <= MAX_DNS_WAIT:
        raise typer.BadParameter(f"{text!r} is not between 0s and 1h", param_hint="--acme-dns-wait")
    return seconds


def _dns_provider(text: str) -> Address | Path | Literal["cloudflare"]:
    kind, _, rest = text.strip().partition(":")
    if kind.lower() == "cloudflare" and not rest:
        return "cloudflare"
    if kind.lower() == "rfc2136" and rest.strip("/") and "@" not in rest:
        return parsers.remote_address(rest.strip("/"))
    if kind.lower() == "command" and rest:
        program = Path(rest).absolute()
        if not program.is_file() or not os.access(program, os.X_OK):
            problem = f"{program} is not an executable file: give its path without arguments, and run `chmod +x` on it"
            raise typer.BadParameter(problem, param_hint=DNS_FLAG)
        return program
    expected = "expected cloudflare, rfc2136://HOST[:PORT], or command:PROGRAM for all others"
    # People may write their credentials after the colon, and this message goes to a log.
    shown = f"{kind}:..." if rest else text
    raise typer.BadParameter(f"{shown!r} is not a DNS provider: {expected}", param_hint=DNS_FLAG)


def _secret_name(text: str) -> tuple[str, str]:
    match = re.fullmatch(r"([a-z0-9-]+)/([a-z0-9.-]+)", text)
    if match is None:
        # The text may be the token itself.
        raise typer.BadParameter("expected the NAMESPACE/NAME of a Secret", param_hint="--acme-dns-secret")
    return match[1], match[2]


def _domains(text: str, flag: str) -> tuple[str, ...]:
    domains = tuple(each.removeprefix("*").strip(".") for each in text.lower().replace(",", " ").split())
    for domain in domains:
        if re.fullmatch(r"[a-z0-9-]+(\.[a-z0-9-]+)*", domain) is None:
            problem = f"{domain!r} is not a domain: expected names such as example.com, separated by commas"
            raise typer.BadParameter(problem, param_hint=flag)
    return domains


def _resolver(text: str) -> Address:
    address = parsers.remote_address(text)
    if not is_ip_literal(address.host):
        raise typer.BadParameter(f"{text!r} is not an IP address, such as 1.1.1.1", param_hint="--acme-dns-resolver")
    return address


def _decode_key(text: str) -> bytes:
    """Decode an HMAC key. Authorities print it as base64url, some of them as base64."""
    text = text.strip().replace("+", "-").replace("/", "_").rstrip("=")
    if re.fullmatch(r"[A-Za-z0-9_-]{16,}", text) is None or len(text) % 4 == 1:
        raise typer.BadParameter("the file does not contain a base64url key", param_hint=EAB_KEY_FLAG)
    return from_base64url(text)
