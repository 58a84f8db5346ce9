"""Reads the responses of an ACME authority: the directory, orders, authorizations and renewal times. Pure.

Unknown fields are ignored. A response without a necessary field is an error. Source: RFC 8555, section 7.1, and
RFC 9773, section 4.2.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

import attrs

from meshd.certs.acme.problems import INVALID, UNAUTHORIZED, AcmeError, error_from_document
from meshd.text import json_object

HTTP: Final = "http-01"
TLS_ALPN: Final = "tls-alpn-01"
"""The types of challenges that a gateway answers (RFC 8555, section 8.3, and RFC 8737)."""
DNS: Final = "dns-01"

PENDING: Final = "pending"
PROCESSING: Final = "processing"
READY: Final = "ready"
VALID: Final = "valid"

MAX_AUTHORIZATIONS: Final = 8
"""An order of meshd has one host, so it has one authorization."""

_URL = re.compile(r"https?://[\x21-\x7e]+")
_TOKEN = re.compile(r"[A-Za-z0-9_-]{16,512}")
"""Base64url with at least 128 bits (RFC 8555, section 8.1 needs them). The token becomes a part of a path."""


@attrs.frozen
class Directory:
    """The URLs of an authority."""

    new_nonce: str
    new_account: str
    new_order: str
    renewal_info: str = ""
    """"Empty if the authority does not recommend times for renewals."""


@attrs.frozen
class Challenge:
    """One way to prove the control over a host."""

    kind: str
    url: str
    status: str
    token: str = ""
    error: AcmeError | None = attrs.field(default=None, eq=False)

    @property
    def failed(self) -> bool:
        """Whether its validation is over, without success.

        step-ca leaves such a challenge pending, with an error. An authority that tries again by itself shows the
        challenge as processing (RFC 8555, section 8.2).
        """
        return self.status not in {PROCESSING, VALID} and (self.status != PENDING or self.error is not None)


@attrs.frozen
class Authorization:
    """The authority's state of the proof for one host."""

    status: str
    host: str
    challenges: tuple[Challenge, ...]

    def challenge(self, kind: str) -> Challenge | None:
        """The challenge of a type. After a validation, authorities may list only the challenge that was used."""
        return next((each for each in self.challenges if each.kind == kind), None)

    @property
    def error(self) -> AcmeError:
        """Why the proof failed."""
        error = next((each.error for each in self.challenges if each.error is not None), None)
        return error or AcmeError(UNAUTHORIZED, f"the authorization for {self.host} is {self.status}", validation=True)


@attrs.frozen
class Order:
    """A request for one certificate."""

    status: str
    authorizations: tuple[str, ...]
    finalize: str
    certificate: str = ""
    """The URL of the certificate, "" before it exists."""
    error: AcmeError | None = attrs.field(default=None, eq=False)


@attrs.frozen
class RenewalWindow:
    """The times between which the authority recommends a renewal. Seconds since the epoch."""

    start: float
    end: float
    explanation: str = ""
    """The URL of a page with the reason."""


def read_directory(body: bytes) -> Directory:
    """Read the directory.

    Raises:
        AcmeError: the response is invalid. The other functions of this module raise it, too.
    """
    data = _object(body, "directory")
    return Directory(
        new_nonce=_url(data, "newNonce"),
        new_account=_url(data, "newAccount"),
        new_order=_url(data, "newOrder"),
        renewal_info=_url(data, "renewalInfo") if data.get("renewalInfo") else "",
    )


def read_order(body: bytes) -> Order:
    """Read an order."""
    data = _object(body, "order")
    listed = data.get("authorizations")
    if not isinstance(listed, list) or len(listed) > MAX_AUTHORIZATIONS:
        raise AcmeError(INVALID, "the CA's order has no valid list of authorizations")
    return Order(
        status=_text(data, "status"),
        authorizations=tuple(_url({"authorizations": each}, "authorizations") for each in listed),
        finalize=_url(data, "finalize"),
        certificate=_url(data, "certificate") if data.get("certificate") else "",
        error=_error(data),
    )


def read_authorization(body: bytes) -> Authorization:
    """Read an authorization. Its challenges of unknown types are left out."""
    data = _object(body, "authorization")
    identifier, listed = data.get("identifier"), data.get("challenges")
    if not isinstance(identifier, dict) or not isinstance(listed, list):
        raise AcmeError(INVALID, "the CA's authorization has no host or no challenges")
    known = (each for each in listed if isinstance(each, dict) and each.get("type") in {HTTP, TLS_ALPN, DNS})
    return Authorization(_text(data, "status"), _text(identifier, "value").lower(), tuple(map(_challenge, known)))


def _challenge(data: Mapping[str, Any]) -> Challenge:
    token = _text(data, "token")
    if not _TOKEN.fullmatch(token):
        raise AcmeError(INVALID, "the CA's challenge has no valid token")
    status = data.get("status", PENDING)
    return Challenge(_text(data, "type"), _url(data, "url"), str(status), token, _error(data, validation=True))


def read_renewal_window(body: bytes) -> RenewalWindow:
    """Read the recommended time for a renewal."""
    data = _object(body, "renewal information")
    window, explanation = data.get("suggestedWindow"), data.get("explanationURL")
    try:
        start, end = (datetime.fromisoformat(window[name]).timestamp() for name in ("start", "end"))  # type: ignore[index]
    except (KeyError, TypeError, ValueError, OverflowError) as error:
        raise AcmeError(INVALID, "the CA sent no valid renewal window") from error
    if end <= start:
        raise AcmeError(INVALID, "the renewal window ends before it starts")
    shown = explanation if isinstance(explanation, str) and _URL.fullmatch(explanation) else ""
    return RenewalWindow(start, end, shown)


def _object(body: bytes, name: str) -> dict[str, Any]:
    data = json_object(body)
    if data is None:
        raise AcmeError(INVALID, f"the CA sent no valid {name}")
    return data


def _text(data: Mapping[str, Any], name: str) -> str:
    value = data.get(name)
    if not isinstance(value, str) or not value:
        raise AcmeError(INVALID, f"the CA's response has no field {name!r}")
    return value


def _url(data: Mapping[str, Any], name: str) -> str:
    value = _text(data, name)
    if not _URL.fullmatch(value):
        raise AcmeError(INVALID, f"the field {name!r} in the CA's response is not a URL")
    return value


def _error(data: Mapping[str, Any], *, validation: bool = False) -> AcmeError | None:
    error = data.get("error")
    return error_from_document(error, validation=validation) if isinstance(error, dict) else None
