"""The objects and methods of Envoy's Lua API.

Source: Envoy's documentation of the Lua filter. ``tests/interop/test_envoy_lua.py`` compares them with a real Envoy.
"""

from __future__ import annotations

import base64
import binascii
import json
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from meshd.net.address import Address
from meshd.policy.lua import bodies, calls
from meshd.policy.lua.headers import HeaderObject
from meshd.policy.lua.run import Run, as_text
from meshd.policy.lua.sandbox import Api, Object, ScriptAborted, ScriptError
from meshd.policy.lua.tls import SUBJECT_METHODS, TLS_METHODS
from meshd.policy.metadata import CLAIMS_KEY, TOKENS_NAME
from meshd.units import MIB

MISSING_METHODS: Final = {
    "handle": (
        *("connectionStreamInfo", "importPublicKey", "setUpstreamOverrideHost", "stats", "verifySignature"),
        "virtualHost",
    ),
    "streamInfo": ("drainConnectionUponCompletion", "dynamicTypedMetadata", "filterState", "virtualClusterName"),
    "ssl": (
        *("ciphersuiteId", "dnsSansLocalCertificate", "oidsLocalCertificate", "oidsPeerCertificate", "sessionId"),
        *("serialNumberPeerCertificateIssuer", "sha256PeerCertificateIssuerDigest", "subjectLocalCertificate"),
        "urlEncodedPemEncodedPeerCertificateChain",
    ),
}
"""The methods of Envoy 1.40 that meshd does not have."""
MAX_BASE64_SIZE: Final = 4 * MIB
"""The bytes for base64, so that the result fits into the free memory of the script."""
_LEVELS: Final = {
    "logTrace": logging.DEBUG,
    "logDebug": logging.DEBUG,
    "logInfo": logging.INFO,
    "logWarn": logging.WARNING,
    "logErr": logging.ERROR,
    "logCritical": logging.CRITICAL,
}


def _raise_unsupported(name: str, *_: object) -> None:
    raise ScriptAborted(f"it uses {name}, which meshd does not have")


def _log(level: int, run: Run, message: object = None, *_: object) -> None:
    run.services.log(level, as_text(message))


def _base64(convert: Callable[[bytes], bytes], _run: Run, text: object = None, *_: object) -> object:
    data = as_text(text)
    if len(data) > MAX_BASE64_SIZE:
        raise ScriptAborted(f"it converts more than {MAX_BASE64_SIZE // MIB} MiB with base64")
    try:
        return convert(data)
    except binascii.Error:
        return (None,)


def _decode(data: bytes) -> bytes:
    return base64.b64decode(data + b"=" * (-len(data) % 4), validate=True)


def _timestamp(run: Run, unit: object = None, *_: object) -> int:
    if unit not in (None, 0):
        raise ScriptError("timestamp format must be MILLISECOND.")
    return int(run.services.wall_clock() * 1000)


def _timestamp_string(run: Run, unit: object = None, *_: object) -> str:
    if unit not in (None, 0, 1):
        raise ScriptError("timestamp format must be MILLISECOND or MICROSECOND.")
    return str(int(run.services.wall_clock() * (1_000_000 if unit else 1000)))


def _clear_route_cache(run: Run, *_: object) -> None:
    run.exchange.reroute = not run.side


def _ssl(run: Run, *_: object) -> object:
    return (None,) if run.exchange.tls_info() is None else Object("ssl")


def _remote_address(run: Run, *_: object) -> str:
    host, peer = run.exchange.remote_host, run.exchange.connection.peer
    return str(Address(host, 0) if host and host != peer.host else peer)


def _dynamic_metadata(run: Run) -> Mapping[str, Mapping[str, Any]]:
    found: Mapping[str, Mapping[str, Any]] = run.exchange.metadata
    claims = getattr(run.exchange.request, "claims", None)
    return found if claims is None else {**found, TOKENS_NAME: {CLAIMS_KEY: claims, **found.get(TOKENS_NAME, {})}}


def _set_metadata(run: Run, name: object = None, key: object = None, value: object = None, *_: object) -> None:
    run.set_metadata(as_text(name), as_text(key), value)


def _metadata_methods(read: Callable[[Run], Mapping[str, Any]]) -> dict[str, Callable[..., object]]:
    def get(run: Run, key: object = None, *_: object) -> object:
        value = read(run).get(as_text(key).decode("utf-8", "surrogateescape"))
        return None if value is None else (value,)

    return {"get": get, "__pairs": lambda run, *_: [part for entry in read(run).items() for part in entry]}


_OBJECTS: Final[Api] = {
    "handle": {
        "base64Decode": partial(_base64, _decode),
        "base64Escape": partial(_base64, base64.b64encode),
        "body": bodies.body,
        "bodyChunks": bodies.next_chunk,
        "clearRouteCache": _clear_route_cache,
        "connection": Object("connection"),
        "filterContext": Object("filterContext"),
        "headers": Object("headers"),
        "httpCall": calls.http_call,
        "metadata": Object("metadata"),
        "requestHeaders": Object("requestHeaders"),
        "respond": calls.respond,
        "route": Object("route"),
        "streamInfo": Object("streamInfo"),
        "timestamp": _timestamp,
        "timestampString": _timestamp_string,
        "trailers": bodies.trailers,
    },
    "headers": HeaderObject(lambda run: run.head).methods(),
    "requestHeaders": HeaderObject(lambda run: run.exchange.request).methods(),
    "trailers": HeaderObject(lambda run: run.trailers).methods(),
    "buffer": bodies.BUFFER_METHODS,
    "connection": {"ssl": _ssl},
    "ssl": TLS_METHODS,
    "subject": SUBJECT_METHODS,
    "route": {"metadata": Object("metadata")},
    "metadata": _metadata_methods(lambda run: json.loads(run.script.metadata)),
    "filterContext": _metadata_methods(lambda run: json.loads(run.script.context)),
    "dynamicMetadata": {**_metadata_methods(_dynamic_metadata), "set": _set_metadata},
    "streamInfo": {
        "downstreamDirectLocalAddress": lambda run, *_: str(run.exchange.connection.local),
        "downstreamDirectRemoteAddress": lambda run, *_: str(
            run.exchange.connection.direct or run.exchange.connection.peer
        ),
        "downstreamLocalAddress": lambda run, *_: str(run.exchange.connection.local),
        "downstreamRemoteAddress": _remote_address,
        "downstreamSslConnection": _ssl,
        "dynamicMetadata": Object("dynamicMetadata"),
        "protocol": lambda run, *_: run.exchange.request.version,
        "requestedServerName": lambda run, *_: run.exchange.connection.server_name,
        "routeName": lambda run, *_: run.exchange.route.name if run.exchange.route is not None else "",
    },
}

API: Final[Api] = {
    name: {
        **methods,
        **{method: partial(_log, level) for method, level in _LEVELS.items()},
        **{method: partial(_raise_unsupported, method) for method in MISSING_METHODS.get(name, ())},
    }
    for name, methods in _OBJECTS.items()
}
