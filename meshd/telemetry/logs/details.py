"""The operators of Envoy that Istio's default formats do not have: times, sizes, TLS and parts of addresses.

A proxy loads this module only for a format with one of them. ``operators.py`` lists their names.
Source: Envoy's "Substitution Formatter".
"""

from __future__ import annotations

import hashlib
import os
import uuid
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final
from urllib.parse import quote, unquote

from meshd.errors import ConfigError, ResponseFlag
from meshd.masking import mask_header
from meshd.net.abc import TlsInfo
from meshd.protocol.snapshot.matching import query_value
from meshd.request.exchange import Exchange, header_size, request_head_size, split_address

Scalar = str | int | None
Value = Callable[[Exchange, float, float], Scalar]
Factory = Callable[[str], Value]
"""The types of ``operators.py``, which imports this module."""
Moment = Callable[[Exchange, float], float | None]
"""A point in trio's time, from the exchange and its end; None if the exchange did not reach it."""


def _plain_operator(read: Callable[[Exchange], Scalar]) -> Factory:
    """An operator without an argument."""
    return _choice_operator({"": lambda exchange, _now, _wall: read(exchange)})


def _choice_operator(values: Mapping[str, Value]) -> Factory:
    """An operator with one of some arguments."""

    def factory(argument: str) -> Value:
        if argument not in values:
            expected = ", ".join(filter(None, values)) or "no argument"
            raise ConfigError(f"the argument ({argument}) of an operator is not supported: expected {expected}")
        return values[argument]

    return factory


# Times.


def _request_end(exchange: Exchange, _now: float) -> float | None:
    """The end of the request. Only a body that arrives after its head has a time of its own."""
    return exchange.uploaded if exchange.request.method else None


def _response_start(exchange: Exchange, _now: float) -> float | None:
    return exchange.responded


def _upstream_send_start(exchange: Exchange, now: float) -> float | None:
    responded = _response_start(exchange, now)
    # The service time is rounded down, so the result is at most one millisecond too late.
    return None if responded is None else responded - exchange.upstream_service_time_ms / 1000


def _upstream_send_end(exchange: Exchange, now: float) -> float | None:
    started, received = _upstream_send_start(exchange, now), _request_end(exchange, now)
    return None if started is None or received is None else max(started, received)


_MOMENTS: Final[Mapping[str, Moment]] = {
    "DS_RX_BEG": lambda exchange, _now: exchange.started,
    "DS_RX_END": _request_end,
    "US_TX_BEG": _upstream_send_start,
    "US_TX_END": _upstream_send_end,
    "US_RX_BEG": _response_start,
    # The proxy forwards a response while it arrives.
    "US_RX_END": lambda exchange, now: None if _response_start(exchange, now) is None else now,
    "DS_TX_BEG": _response_start,
    "DS_TX_END": lambda _exchange, now: now,
}
_PRECISIONS: Final = {"ms": 1e3, "us": 1e6, "ns": 1e9}


def _common_duration(argument: str) -> Value:
    first, _, rest = argument.partition(":")
    second, _, precision = rest.partition(":")
    if first not in _MOMENTS or second not in _MOMENTS or (precision or "ms") not in _PRECISIONS:
        raise ConfigError(
            f"%COMMON_DURATION({argument})% is not supported: expected START:END:PRECISION, with two of "
            f"{', '.join(_MOMENTS)} and one of {', '.join(_PRECISIONS)}"
        )
    start, end, factor = _MOMENTS[first], _MOMENTS[second], _PRECISIONS[precision or "ms"]

    def value(exchange: Exchange, now: float, _wall: float) -> Scalar:
        started, ended = start(exchange, now), end(exchange, now)
        return None if started is None or ended is None else int((ended - started) * factor)

    return value


def _duration(points: str) -> Factory:
    return _choice_operator({"": _common_duration(points)})


# Requests and responses.


def _response_size(exchange: Exchange) -> int:
    return 0 if exchange.response_headers is None else header_size(exchange.response_headers) + len(":status200")


def _query_parameter(name: str) -> Value:
    if not name:
        raise ConfigError("%QUERY_PARAM% needs the name of a parameter, such as %QUERY_PARAM(page)%")

    def value(exchange: Exchange, _now: float, _wall: float) -> Scalar:
        found = query_value(exchange.request.query, name.encode())
        if found is None:
            return None
        return mask_header(name, unquote(found.decode("utf-8", "surrogateescape"), errors="surrogateescape"))

    return value


_LONG_FLAGS: Final = {
    "NR": "NoRouteFound",
    "URX": "UpstreamRetryLimitExceeded",
    "NC": "NoClusterFound",
    "DC": "DownstreamConnectionTermination",
    "UT": "UpstreamRequestTimeout",
    "UC": "UpstreamConnectionTermination",
    "RLSE": "RateLimitServiceError",
    "UAEX": "UnauthorizedExternalService",
    "OM": "OverloadManagerTerminated",
    "DF": "DnsResolutionFailed",
}
"""The flags whose names in Envoy differ from those of ``ResponseFlag``."""


def _long_flags(exchange: Exchange) -> str:
    names = (_LONG_FLAGS.get(each) or ResponseFlag(each).name.title().replace("_", "") for each in exchange.flags)
    return ",".join(names) or "-"


def _environment(name: str) -> Value:
    if not name:
        raise ConfigError("%ENVIRONMENT% needs the name of a variable, such as %ENVIRONMENT(POD_NAMESPACE)%")
    value = mask_header(name, os.environ.get(name, "")) or "-"
    return lambda _exchange, _now, _wall: value


# TLS.


def _time(moment: float) -> str:
    return datetime.fromtimestamp(moment, UTC).strftime("%Y-%m-%dT%H:%M:%S.000Z")


@lru_cache(maxsize=256)
def _certificate_fields(der: bytes) -> Mapping[str, str]:
    # That module loads a large library, and few formats need it.
    from meshd.certs.x509.details import read_details

    try:
        details = read_details(der)
    except ValueError:
        return {}
    return {
        "ISSUER": details.issuer,
        "SERIAL": details.serial_number,
        "CERT_V_START": _time(details.valid_from),
        "CERT_V_END": _time(details.expiration),
    }


def _certificate_field(field: str) -> Callable[[TlsInfo], Scalar]:
    return lambda tls: _certificate_fields(tls.peer_certificate).get(field) if tls.peer_certificate else None


_TLS: Final[Mapping[str, Callable[[TlsInfo], Scalar]]] = {
    "TLS_VERSION": lambda tls: tls.version,
    "TLS_CIPHER": lambda tls: tls.cipher,
    "LOCAL_URI_SAN": lambda tls: tls.local_uri,
    "PEER_URI_SAN": lambda tls: ",".join(tls.peer_uris) or tls.peer_uri,
    "PEER_DNS_SAN": lambda tls: ",".join(tls.peer_dns),
    "PEER_SUBJECT": lambda tls: tls.peer_subject,
    "PEER_CERT": lambda tls: quote(tls.peer_pem(), safe="") if tls.peer_certificate else None,
    "PEER_FINGERPRINT_256": lambda tls: hashlib.sha256(der).hexdigest() if (der := tls.peer_certificate) else None,
    **{f"PEER_{field}": _certificate_field(field) for field in ("ISSUER", "SERIAL", "CERT_V_START", "CERT_V_END")},
}


def _downstream(read: Callable[[TlsInfo], Scalar]) -> Factory:
    return _plain_operator(lambda exchange: None if (tls := exchange.connection.handshake) is None else read(tls))


def _upstream(read: Callable[[TlsInfo], Scalar]) -> Factory:
    return _plain_operator(lambda exchange: None if (tls := exchange.upstream_link[1]) is None else read(tls))


OPERATORS: Final[Mapping[str, Factory]] = {
    "COMMON_DURATION": _common_duration,
    "REQUEST_DURATION": _duration("DS_RX_BEG:DS_RX_END"),
    "REQUEST_TX_DURATION": _duration("DS_RX_BEG:US_TX_END"),
    "RESPONSE_DURATION": _duration("DS_RX_BEG:US_RX_BEG"),
    "RESPONSE_TX_DURATION": _duration("US_RX_BEG:DS_TX_END"),
    "REQUEST_HEADERS_BYTES": _plain_operator(lambda exchange: request_head_size(exchange.request)),
    "RESPONSE_HEADERS_BYTES": _plain_operator(_response_size),
    "RESPONSE_TRAILERS_BYTES": _plain_operator(lambda exchange: header_size(exchange.response_trailers)),
    "QUERY_PARAM": _query_parameter,
    "RESPONSE_FLAGS_LONG": _plain_operator(_long_flags),
    "UNIQUE_ID": _plain_operator(lambda _exchange: str(uuid.uuid4())),
    # JSON parsers read 53 bits exactly.
    "CONNECTION_ID": _plain_operator(
        lambda exchange: hash((id(exchange.connection), exchange.connection.logged)) % 2**53
    ),
    "HOSTNAME": _plain_operator(lambda _exchange: os.uname().nodename),
    "ENVIRONMENT": _environment,
    "DOWNSTREAM_DIRECT_REMOTE_PORT": _plain_operator(lambda exchange: exchange.connection.peer.port),
    "UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT": _plain_operator(lambda exchange: split_address(exchange.upstream_host)[0]),
    "UPSTREAM_REMOTE_PORT": _plain_operator(lambda exchange: split_address(exchange.upstream_host)[1]),
    "UPSTREAM_LOCAL_ADDRESS_WITHOUT_PORT": _plain_operator(lambda exchange: split_address(exchange.upstream_local)[0]),
    "UPSTREAM_LOCAL_PORT": _plain_operator(lambda exchange: split_address(exchange.upstream_local)[1]),
    "UPSTREAM_PROTOCOL": _plain_operator(lambda exchange: exchange.upstream_link[0]),
    **{f"DOWNSTREAM_{name}": _downstream(read) for name, read in _TLS.items() if name != "PEER_URI_SAN"},
    **{
        f"UPSTREAM_{name}": _upstream(read)
        for name, read in _TLS.items()
        if name not in ("PEER_SERIAL", "PEER_FINGERPRINT_256")
    },
}
