"""Parses, compares and writes the values of Mixer's types, such as addresses, host names and URIs. Pure.

The module also lists the type of every request attribute of Istio 1.4.

Source: ``mixer/pkg/adapter/instanceUtil.go`` of Istio 1.4; Go's ``time.Duration``.

Source of the attributes: the manifests ``istioproxy`` and ``kubernetes`` of Istio 1.4's installation.
"""

from __future__ import annotations

import datetime
import ipaddress
import math
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from decimal import Decimal
from enum import StrEnum
from functools import partial
from typing import Any, Final, TypeVar
from urllib.parse import SplitResult, urlsplit

from meshd.durations import format_duration, parse_duration
from meshd.errors import MeshdError


class ValueType(StrEnum):
    """Source: ``policy/v1beta1/value_type.proto``."""

    STRING = "STRING"
    INT64 = "INT64"
    DOUBLE = "DOUBLE"
    BOOL = "BOOL"
    TIMESTAMP = "TIMESTAMP"
    IP_ADDRESS = "IP_ADDRESS"
    EMAIL_ADDRESS = "EMAIL_ADDRESS"
    URI = "URI"
    DNS_NAME = "DNS_NAME"
    DURATION = "DURATION"
    STRING_MAP = "STRING_MAP"


class EvaluationError(MeshdError):
    """An expression has no value for these attributes."""


T = TypeVar("T")
Ip = ipaddress.IPv4Address | ipaddress.IPv6Address

_TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\d[T]\d\d:\d\d:\d\d(\.\d+)?(Z|[-+]\d\d:\d\d)")


def read_ip(text: str) -> Ip:
    """Parse an IP address. An IPv4 address in the form of an IPv6 address becomes an IPv4 address.

    Raises:
        EvaluationError: the text is not an IP address.
    """
    try:
        # Go does not accept zones here.
        address = ipaddress.ip_address(text if "%" not in text else "")
    except ValueError:
        raise EvaluationError(f"{text!r} is not an IP address") from None
    return getattr(address, "ipv4_mapped", None) or address


def read_timestamp(text: str) -> datetime.datetime:
    """Parse a time in the format of RFC 3339, with the same rules as Go.

    Raises:
        EvaluationError: the text is not a time.
    """
    if _TIMESTAMP.fullmatch(text):
        with suppress(ValueError):
            return datetime.datetime.fromisoformat(text)
    raise EvaluationError(f"{text!r} is not a time; the format is 2015-01-02T15:04:35Z")


def _require(kind: type[T], value: object) -> T:
    # For Python, a boolean is also an integer.
    if not isinstance(value, kind) or (kind is int and isinstance(value, bool)):
        raise TypeError
    return value


_text = partial(_require, str)


def _address(value: object) -> Ip:
    if isinstance(value, (list, bytes)):
        return ipaddress.ip_address(bytes(value))
    return read_ip(_text(value))


def _time(value: object) -> datetime.datetime:
    # The YAML parser has already converted times.
    if isinstance(value, datetime.datetime):
        return value if value.tzinfo else value.replace(tzinfo=datetime.UTC)
    return read_timestamp(_text(value))


def _texts(value: object) -> Mapping[str, str]:
    if not isinstance(value, Mapping):
        raise TypeError
    return {_text(key): _text(each) for key, each in value.items()}


_READERS: Mapping[ValueType, Callable[[object], Any]] = {
    ValueType.STRING: _text,
    ValueType.INT64: partial(_require, int),
    ValueType.DOUBLE: lambda value: value if isinstance(value, float) else float(_require(int, value)),
    ValueType.BOOL: partial(_require, bool),
    ValueType.TIMESTAMP: _time,
    ValueType.IP_ADDRESS: _address,
    ValueType.EMAIL_ADDRESS: _text,
    ValueType.URI: _text,
    ValueType.DNS_NAME: _text,
    ValueType.DURATION: lambda value: parse_duration(_text(value)),
    ValueType.STRING_MAP: _texts,
}


def from_plain(kind: ValueType, value: object) -> Any:
    """Convert a value from JSON or YAML to this type.

    Raises:
        EvaluationError: the value has another type.
    """
    try:
        return _READERS[kind](value)
    except (TypeError, ValueError):
        raise EvaluationError(f"{value!r:.80} is not of type {kind}") from None


def to_plain(kind: ValueType, value: Any) -> Any:
    """Convert a value to its JSON form."""
    if kind is ValueType.TIMESTAMP:
        return value.isoformat().replace("+00:00", "Z")
    if kind is ValueType.IP_ADDRESS:
        return str(value)
    if kind is ValueType.DURATION:
        return format_duration(value)
    return dict(value) if kind is ValueType.STRING_MAP else value


def to_text(value: Any) -> str:
    """Convert a value of any type to the text that adapters compare."""
    if isinstance(value, datetime.datetime):
        return str(to_plain(ValueType.TIMESTAMP, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


# Host names, e-mail addresses and URIs, parsed and compared in the same way as in Mixer.

_LABEL = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9-]{0,61}[A-Za-z0-9])?")
_MAX_HOST_LENGTH = 253
_PUNYCODE = "xn--"
_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*")
_INVALID_ESCAPE = re.compile(r"%(?![0-9A-Fa-f]{2})")
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_HOST = re.compile(r"[^\s<>\"`{}|\\^]*")


def read_host(text: str) -> str:
    """Return a host name with its Unicode characters.

    Raises:
        EvaluationError: the text is not a host name.
    """
    whole = text.removesuffix(".")
    if len(whole) > _MAX_HOST_LENGTH:
        raise EvaluationError(f"{text[:80]!r}... is not a DNS name: it has more than {_MAX_HOST_LENGTH} characters")
    labels = [_read_label(each, text) for each in whole.split(".")]
    return ".".join(labels) + text[len(whole) :]


def _read_label(label: str, whole: str) -> str:
    ascii_only = label.isascii()
    if ascii_only and not (_LABEL.fullmatch(label) and (label[2:4] != "--" or label.lower().startswith(_PUNYCODE))):
        raise EvaluationError(f"{whole!r:.80} is not a DNS name: its label {label!r:.80} is invalid")
    if ascii_only and not label.lower().startswith(_PUNYCODE):
        return label
    # Only names with other characters than ASCII need these tables.
    import idna

    try:
        return idna.ulabel(label)
    except idna.IDNAError as error:
        raise EvaluationError(f"{whole!r:.80} is not a DNS name: {error}") from error


def same_host(host: str, other: str) -> bool:
    """Tell whether two names mean the same host. Case and a dot at the end make no difference.

    Raises:
        EvaluationError: one of the texts is not a host name.
    """
    return _normalize_host(host) == _normalize_host(other)


def _normalize_host(name: str) -> str:
    name = name.removesuffix(".")
    if name.isascii() and _PUNYCODE not in name.lower():
        return name.lower()
    import idna

    try:
        return idna.decode(idna.encode(name, uts46=True))
    except idna.IDNAError as error:
        raise EvaluationError(f"{name!r:.80} is not a DNS name: {error}") from error


def read_email(text: str) -> str:
    """Return an e-mail address unchanged.

    Raises:
        EvaluationError: the text is not an e-mail address, or contains more than the address.
    """
    read_host(_mailbox(text)[1])
    return text


def same_email(email: str, other: str) -> bool:
    """Tell whether two addresses mean the same mailbox.

    Raises:
        EvaluationError: one of the texts is not an e-mail address.
    """
    (user, host), (other_user, other_host) = _mailbox(email), _mailbox(other)
    return same_host(host, other_host) and user == other_user


def _mailbox(text: str) -> tuple[str, str]:
    """The user and the host of an e-mail address."""
    from email.errors import MessageError
    from email.headerregistry import Address

    stripped = text.strip()
    if stripped.startswith("<") and stripped.endswith(">"):
        stripped = stripped[1:-1]
    try:
        address = Address(addr_spec=stripped)
    except (MessageError, ValueError, IndexError) as error:
        raise EvaluationError(f"{text!r:.80} is not an e-mail address") from error
    if not address.username or not address.domain:
        raise EvaluationError(f"{text!r:.80} is not an e-mail address")
    return address.username, address.domain


def read_uri(text: str) -> str:
    """Return a URI unchanged.

    Raises:
        EvaluationError: Go's parser would reject the text.
    """
    _split_uri(text)
    return text


def same_uri(uri: str, other: str) -> bool:
    """Tell whether two URIs are the same. For HTTP and HTTPS, the hosts are compared as host names.

    Raises:
        EvaluationError: one of the texts is not a URI.
    """
    first, second = _split_uri(uri), _split_uri(other)
    if first.scheme != second.scheme:
        return False
    if first.scheme in {"http", "https"}:
        if not same_host(first.hostname or "", second.hostname or "") or first.port != second.port:
            return False
        first = first._replace(netloc=second.netloc)
    return first == second


def _split_uri(text: str) -> SplitResult:
    reason = ""
    before, colon, _ = text.partition(":")
    first_segment = text.partition("/")[0]
    if not text:
        reason = "it is empty"
    elif _CONTROL.search(text):
        reason = "it contains control characters"
    elif colon and not before:
        reason = "its scheme is missing"
    elif ":" in first_segment and not _SCHEME.fullmatch(before):
        reason = "it has a colon before its first slash"
    elif _INVALID_ESCAPE.search(text.partition("?")[0]):
        reason = "two hexadecimal digits must follow each %"
    if not reason:
        try:
            parts = urlsplit(text)
            # ``urllib`` checks the port only when it is read.
            if (parts.port or 0) >= 0 and _HOST.fullmatch(parts.netloc):
                return parts
            reason = "its host is invalid"
        except ValueError as error:
            reason = str(error).lower()
    raise EvaluationError(f"{text!r:.80} is not a URI: {reason}")


# Conversion of values to labels of metrics and to fields of logs, as Mixer's adapters do it.

_NANOSECONDS: Final = 1_000_000_000
_SUBSECOND_UNITS: Final = (("ms", 1_000_000), ("µs", 1000), ("ns", 1))


def duration_text(seconds: float) -> str:
    """A duration in Go's format: ``13.601485ms``, ``1m30.5s``, ``0s``."""
    rest = abs(round(seconds * _NANOSECONDS))
    sign = "-" if seconds < 0 else ""
    if not rest:
        return "0s"
    if rest < _NANOSECONDS:
        unit, size = next((unit, size) for unit, size in _SUBSECOND_UNITS if rest >= size)
        return f"{sign}{_decimal(rest, size)}{unit}"
    whole, nanoseconds = divmod(rest, 60 * _NANOSECONDS)
    hours, minutes = divmod(whole, 60)
    before = f"{hours}h{minutes}m" if hours else f"{minutes}m" if minutes else ""
    return f"{sign}{before}{_decimal(nanoseconds, _NANOSECONDS)}s"


def _decimal(amount: int, unit: int) -> str:
    whole, fraction = divmod(amount, unit)
    return f"{whole}.{fraction:0{len(str(unit)) - 1}d}".rstrip("0").rstrip(".") if fraction else str(whole)


def as_text(kind: ValueType, value: Any) -> str:
    """The text of a label."""
    if kind is ValueType.DURATION:
        return duration_text(value)
    if kind is ValueType.BOOL:
        return "true" if value else "false"
    if kind is ValueType.DOUBLE:
        return f"{Decimal(repr(value)):f}".removesuffix(".0") if math.isfinite(value) else str(value)
    if isinstance(value, Mapping):
        return "&".join(f"{key}={each}" for key, each in sorted(value.items()))
    return str(to_plain(kind, value))


def as_json(kind: ValueType, value: Any) -> Any:
    """The value of a field in a JSON log line."""
    return duration_text(value) if kind is ValueType.DURATION else to_plain(kind, value)


def as_number(kind: ValueType, value: Any) -> float:
    """The value of a metric; a duration in seconds.

    Raises:
        EvaluationError: the value is not a number.
    """
    if kind is ValueType.STRING:
        try:
            return float(value)
        except ValueError:
            raise EvaluationError(f"{value!r:.80} is not a number") from None
    if kind not in {ValueType.INT64, ValueType.DOUBLE, ValueType.DURATION}:
        raise EvaluationError(f"a value of type {kind} is not a number")
    return float(value)


# The attributes of a request in Istio 1.4.

_NAMES: Final[Mapping[ValueType, str]] = {
    ValueType.STRING: """
        origin.uid origin.user
        request.id request.host request.method request.path request.url_path request.reason request.referer
        request.scheme request.useragent request.api_key request.auth.principal request.auth.audiences
        request.auth.presenter request.auth.raw_claims
        response.grpc_status response.grpc_message
        source.uid source.user source.principal source.name source.namespace source.owner source.service
        source.serviceAccount source.services source.workload.uid source.workload.name source.workload.namespace
        destination.uid destination.principal destination.owner destination.name destination.container.name
        destination.namespace destination.service destination.service.uid destination.service.name
        destination.service.namespace destination.service.host destination.serviceAccount destination.workload.uid
        destination.workload.name destination.workload.namespace
        connection.event connection.id connection.requested_server_name
        context.protocol context.proxy_error_code context.proxy_version context.reporter.kind context.reporter.uid
        api.service api.version api.operation api.protocol
        rbac.permissive.response_code rbac.permissive.effective_policy_id
        check.error_message""",
    ValueType.INT64: """
        request.size request.total_size response.code response.size response.total_size destination.port
        connection.received.bytes connection.received.bytes_total connection.sent.bytes connection.sent.bytes_total
        check.error_code""",
    ValueType.BOOL: "connection.mtls context.reporter.local check.cache_hit quota.cache_hit",
    ValueType.STRING_MAP: """
        request.headers request.query_params request.auth.claims response.headers
        source.labels source.metadata destination.labels destination.metadata""",
    ValueType.IP_ADDRESS: "origin.ip source.ip destination.ip",
    ValueType.TIMESTAMP: "request.time response.time context.timestamp context.time",
    ValueType.DURATION: "response.duration connection.duration",
}

VOCABULARY: Final[Mapping[str, ValueType]] = {name: kind for kind, names in _NAMES.items() for name in names.split()}
