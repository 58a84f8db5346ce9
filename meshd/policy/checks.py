"""Checks of configured CEL expressions, access log formats and Redis addresses, for the validation of resources."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

import attrs

from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.root import AccessLog
from meshd.telemetry.attributes import vocabulary
from meshd.telemetry.cel.compiler import compile_cel
from meshd.telemetry.cel.parser import CelError
from meshd.telemetry.logs.formatter import compile_format
from meshd.telemetry.logs.operators import OPERATOR
from meshd.telemetry.metrics.labels import REQUEST_LABELS

LABELS: Final = frozenset(REQUEST_LABELS)
"""The labels of Istio's metrics."""
MINIMAL_LAYOUTS: Final = {
    "TEXT": '[%START_TIME%] "%REQ(:METHOD)% - %PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% %DURATION% invalid_log_format',
    "JSON": '{"start_time": "%START_TIME%", "method": "%REQ(:METHOD)%", "protocol": "%PROTOCOL%", '
    '"response_code": "%RESPONSE_CODE%", "response_flags": "%RESPONSE_FLAGS%", "duration": "%DURATION%", '
    '"problem": "invalid_log_format"}',
}
"""The replacement of an invalid format, by encoding. The default format has personal data that a user's may omit."""


@lru_cache(maxsize=256)
def expression_error(text: str) -> str:
    """The reason why a proxy cannot evaluate an expression; "" if it can."""
    try:
        compile_cel(text, vocabulary(Peer()))
    except CelError as error:
        return str(error)
    return ""


@lru_cache(maxsize=16)
def log_format_error(settings: AccessLog) -> str:
    """The error in a format; "" if it is valid. Cached, because each proxy needs the result."""
    try:
        compile_format(settings)
    except ConfigError as error:
        return error.message
    return ""


def unknown_operators(layout: str) -> list[str]:
    """The names of the operators in a format that proxies do not have, or not with their arguments."""
    return list(dict.fromkeys(match[1] for match in OPERATOR.finditer(layout) if _is_unknown(match)))


def _is_unknown(match: re.Match[str]) -> bool:
    # In a JSON format, the quotes of an expression are still escaped here.
    return match[1] not in (None, "CEL") and bool(log_format_error(AccessLog(layout=match[0])))


def usable_layout(settings: AccessLog) -> str:
    """A format with ``-`` for its unknown operators; one of ``MINIMAL_LAYOUTS`` if it has another error."""
    layout = OPERATOR.sub(lambda match: "-" if _is_unknown(match) else match[0], settings.layout)
    return MINIMAL_LAYOUTS[settings.encoding] if log_format_error(attrs.evolve(settings, layout=layout)) else layout


def check_redis(url: str) -> None:
    """Check the address of a Redis server.

    Raises:
        ConfigError: the address is invalid. The text has the reason.
    """
    # Only few resources have such an address, and the Redis client needs an event loop.
    from meshd.net.clients.resp import read_server

    read_server(url)
