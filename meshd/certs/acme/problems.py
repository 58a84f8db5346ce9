"""The errors of an ACME authority, with their cause and solution in words for operators. Pure.

Source: RFC 8555, section 6.7 (types of errors), and RFC 7807 (the format).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from meshd.errors import MeshdError
from meshd.text import json_object, mask_unprintable

PREFIX: Final = "urn:ietf:params:acme:error:"
MAX_DETAIL_LENGTH: Final = 400
"""The maximum number of characters from the text of a DNS provider."""
MAX_PROBLEM_LENGTH: Final = 2000
"""The same for an authority. Its text may end with a long signed link, as after a pause at Let's Encrypt."""

RATE_LIMITED: Final = "rateLimited"
BAD_NONCE: Final = "badNonce"
NO_ACCOUNT: Final = "accountDoesNotExist"
SERVER_ERROR: Final = "serverInternal"
UNAUTHORIZED: Final = "unauthorized"

UNREACHABLE: Final = "unreachable"
"""The authority does not respond. This type and the next ones do not come from the authority."""
UNTRUSTED: Final = "untrusted"
"""The TLS certificate of the authority's server is not accepted."""
CLOCK: Final = "clock"
"""A new certificate has already expired by the local clock."""
UNSUPPORTED: Final = "unsupported"
"""The authority offers no challenge that a gateway can answer."""
INVALID: Final = "invalid"
"""The authority sent a response that violates the protocol."""
STORAGE: Final = "storage"
"""The state directory cannot be written."""
DNS_PROVIDER: Final = "dnsProvider"
DNS_LOOKUP: Final = "dnsLookup"
DNS_DELAY: Final = "dnsDelay"
DNS_RECORD: Final = "dnsRecord"
"""The steps of DNS-01: the change of the zone, the search for the zone, the wait for its servers, and the validation."""

PRIVATE_ZONE_HINT: Final = (
    "if only your resolver has this zone, name the public one in --acme-dns-zones, or set --acme-dns-resolver"
)
PRIVATE_VIEW_HINT: Final = (
    "If your network has a private copy of the zone, set a public --acme-dns-resolver and --acme-dns-check resolver. "
    "If it blocks outbound DNS, set --acme-dns-wait"
)

CAUSES: Final[Mapping[str, str]] = {
    "dns": "the CA cannot resolve the name: create a DNS record that points to this gateway",
    "connection": "the CA cannot connect to this gateway: open port 443 or port 80 in the firewall, and check "
    "that the DNS record points to this gateway",
    "unauthorized": "another server responded to the CA's challenge: the host's DNS record does not point to "
    "this gateway, or a proxy in front of the gateway intercepts the request",
    "incorrectResponse": "another server responded to the CA's challenge: check that every address in the DNS "
    "record of the host belongs to this gateway",
    "tls": "the CA's TLS connection failed: check that no other proxy terminates TLS for this host",
    "caa": "a CAA record of the domain forbids this CA: change this record in DNS",
    "rateLimited": "the CA's rate limit has been reached",
    "rejectedIdentifier": "the CA issues no certificate for this name: use a public domain name",
    "unsupportedIdentifier": "the CA issues no certificates for this type of name",
    "externalAccountRequired": "the CA needs an existing account: set --acme-eab-kid and --acme-eab-key-file",
    "userActionRequired": "the CA requires an action from the account owner, such as accepting new terms of service",
    "invalidContact": "the CA does not accept the email address in --acme",
    "unsupportedContact": "the CA does not accept the email address in --acme",
    "accountDoesNotExist": "the CA does not know the account",
    "badCSR": "the CA does not accept the certificate request",
    "serverInternal": "the CA has an internal error",
    UNREACHABLE: "the CA is unavailable: check the URL in --acme-directory and the network",
    UNTRUSTED: "for a private CA, set --acme-ca-file to its root certificate",
    CLOCK: "check the clock of this host",
    UNSUPPORTED: "use another CA, or a certificate from files",
    INVALID: "check that --acme-directory is the URL of an ACME directory",
    STORAGE: "check the state directory's free space and permissions, or choose another one with --state",
    DNS_PROVIDER: "the TXT record cannot be created: check --acme-dns and its credentials",
    DNS_LOOKUP: "the zone of the host cannot be found: check that the domain exists, or set a public "
    "--acme-dns-resolver. If your network blocks outbound DNS, set --acme-dns-zones and --acme-dns-wait",
    DNS_DELAY: "the TXT record does not reach the servers of the zone: check that --acme-dns changes the zone that they "
    f"serve. {PRIVATE_VIEW_HINT}",
    DNS_RECORD: "the CA does not find the TXT record: check that the domain is delegated to the servers that "
    "--acme-dns changes, and that its DNSSEC signatures are valid. If the provider is slow, increase --acme-dns-wait",
}
"""The cause of each type of error, with its solution."""


class AcmeError(MeshdError):
    """A certificate could not be ordered.

    Args:
        kind: The type: one of RFC 8555 without its prefix, or one of this module.
        detail: The text of the authority, or the reason in one line.
        retry_after: The seconds that the authority asks to wait; 0 if it does not ask.
        validation: Whether the authority could not verify the host.
        status: The HTTP status; 0 if there was none.
    """

    def __init__(
        self, kind: str, detail: str, *, retry_after: float = 0.0, validation: bool = False, status: int = 0
    ) -> None:
        super().__init__(f"{detail} ({kind})" if detail else kind)
        self.kind = kind
        self.detail = detail
        self.retry_after = retry_after
        self.validation = validation
        self.status = status

    @property
    def cause(self) -> str:
        """The cause and the solution."""
        return CAUSES.get(self.kind, "")

    @property
    def outage(self) -> bool:
        """Whether the authority, the disk or DNS failed. Nothing was refused, so the attempt counts for no rate limit."""
        failed = (
            self.kind in {UNREACHABLE, UNTRUSTED, STORAGE, DNS_PROVIDER, DNS_LOOKUP, DNS_DELAY} or self.status >= 500
        )
        return failed and not self.validation and self.kind != RATE_LIMITED

    @property
    def lost(self) -> bool:
        """Whether the response did not arrive. The authority may have carried out the request."""
        return self.kind in {UNREACHABLE, UNTRUSTED} and not self.retry_after


def as_dns_error(error: AcmeError) -> AcmeError:
    """The error of a failed DNS-01 challenge. Authorities use the same types for it as for a wrong web server."""
    if error.validation and error.kind in {"dns", UNAUTHORIZED, "incorrectResponse"}:
        return AcmeError(DNS_RECORD, error.detail, validation=True, status=error.status)
    return error


def read_problem(body: bytes, status: int, retry_after: float = 0.0) -> AcmeError:
    """Return the error of a response with an error status."""
    data = json_object(body) or {}
    if "type" not in data:
        # A load balancer responds with 502, 503 or 504 if it gets no response from the authority.
        kind = {429: RATE_LIMITED, 500: SERVER_ERROR}.get(status, UNREACHABLE if status > 500 else INVALID)
        return AcmeError(kind, f"the CA responded with status {status}", retry_after=retry_after, status=status)
    return error_from_document(data, status=status, retry_after=retry_after)


def error_from_document(
    data: Mapping[str, Any], *, status: int = 0, retry_after: float = 0.0, validation: bool = False
) -> AcmeError:
    """Return the error of a problem document."""
    kind = _one_line(data.get("type")).removeprefix(PREFIX) or INVALID
    detail = _one_line(data.get("detail"))
    subproblems = data.get("subproblems")
    if isinstance(subproblems, list):
        # An authority can report several reasons, each with its own type (RFC 8555, section 6.7.1).
        problems = [each for each in subproblems if isinstance(each, dict)]
        if kind == "compound" and problems:
            kind = _one_line(problems[0].get("type")).removeprefix(PREFIX) or kind
        details = (detail, *(_one_line(each.get("detail")) for each in problems))
        detail = "; ".join(filter(None, details))[:MAX_PROBLEM_LENGTH]
    return AcmeError(kind, detail, retry_after=retry_after, validation=validation, status=status)


def _one_line(value: object) -> str:
    """Return a text from outside for logs and terminals."""
    text = value[:MAX_PROBLEM_LENGTH] if isinstance(value, str) else ""
    return mask_unprintable(text, " ").strip()
