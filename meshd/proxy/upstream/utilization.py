"""The load that an endpoint reports, and its weight (DestinationRule ``backendUtilization``). Pure.

An endpoint reports its load in a response header (ORCA, "Open Request Cost Aggregation"):

- ``endpoint-load-metrics: TEXT application_utilization=0.3,rps_fractional=100``, or ``JSON {...}``, or ``BIN`` and
  Base64;
- ``endpoint-load-metrics-bin``: Base64 of the protocol buffer message. gRPC servers send it in the trailers.

The weight of an endpoint is its requests per second divided by its utilization. ``weights.py`` has the load
balancer that uses these weights.

Source: Envoy's ``client_side_weighted_round_robin`` and ``orca_parser.cc``, and ``xds.data.orca.v3.OrcaLoadReport``.
"""

from __future__ import annotations

import json
import math
import struct
from base64 import b64decode
from collections.abc import Mapping
from typing import Final

from meshd.net.http.headers import Headers
from meshd.net.protobuf import BYTES, FIXED64, InvalidMessage, fields_of, read
from meshd.protocol.snapshot.cluster import BackendUtilization

HEADER: Final = b"endpoint-load-metrics"
BINARY_HEADER: Final = b"endpoint-load-metrics-bin"
MAX_WEIGHT: Final = 2**32 - 1

_NUMBERS: Final = {
    1: "cpu_utilization",
    2: "mem_utilization",
    6: "rps_fractional",
    7: "eps",
    9: "application_utilization",
}
_MAPS: Final = {4: "request_cost", 5: "utilization", 8: "named_metrics"}
"""The fields of ``OrcaLoadReport``. Metrics in a map have the name ``named_metrics.NAME``."""


def read_load_report(headers: Headers) -> Mapping[str, float]:
    """The metrics in a response head or in trailers. Empty if there are none, or if they are invalid."""
    try:
        value = headers.get(BINARY_HEADER)
        if value is not None:
            return _read_message(value)
        form, _, payload = (headers.get(HEADER) or b"").partition(b" ")
        if form == b"BIN":
            return _read_message(payload)
        if form == b"JSON":
            return _read_json(json.loads(payload))
        if form == b"TEXT":
            # The first versions of the format have a colon.
            pairs = (each.replace(b":", b"=", 1).partition(b"=") for each in payload.split(b","))
            return _finite_metrics({name.strip().decode(): float(number) for name, _, number in pairs})
    except (ValueError, TypeError, AttributeError, OverflowError, RecursionError, struct.error, InvalidMessage):
        pass
    return {}


def _read_json(members: Mapping[str, object]) -> Mapping[str, float]:
    """Names may be in camel case, as in every JSON form of a protocol buffer message."""
    metrics: dict[str, float] = {}
    for key, value in members.items():
        name = "".join(f"_{letter.lower()}" if letter.isupper() else letter for letter in key)
        if isinstance(value, dict):
            metrics |= {f"{name}.{each}": float(number) for each, number in value.items()}
        elif isinstance(value, int | float | str):
            metrics[name] = float(value)
    return _finite_metrics(metrics)


def _read_message(text: bytes) -> Mapping[str, float]:
    metrics: dict[str, float] = {}
    for number, form, value in read(b64decode(text + b"=" * (-len(text) % 4), validate=True)):
        if form == FIXED64 and number in _NUMBERS and isinstance(value, bytes):
            (metrics[_NUMBERS[number]],) = struct.unpack("<d", value)
        elif form == BYTES and number in _MAPS and isinstance(value, bytes):
            entry = fields_of(value)
            name, amount = entry.get(1, b""), entry.get(2, bytes(8))
            if isinstance(name, bytes) and isinstance(amount, bytes):
                (metrics[f"{_MAPS[number]}.{name.decode()}"],) = struct.unpack("<d", amount)
    return _finite_metrics(metrics)


def _finite_metrics(metrics: Mapping[str, float]) -> Mapping[str, float]:
    return metrics if all(math.isfinite(number) for number in metrics.values()) else {}


def weight_of(report: Mapping[str, float], settings: BackendUtilization) -> int | None:
    """The weight from a report. None if the report has no requests per second or no utilization."""
    rate = report.get("rps_fractional", 0.0)
    if rate <= 0:
        return None
    utilization = report.get("application_utilization", 0.0)
    if utilization <= 0:
        utilization = max((report.get(name, 0.0) for name in settings.metrics), default=0.0)
    if utilization <= 0:
        utilization = report.get("cpu_utilization", 0.0)
    utilization += settings.error_penalty * report.get("eps", 0.0) / rate
    return max(1, int(min(rate / utilization, MAX_WEIGHT))) if utilization > 0 else None


class ReportedLoad:
    """The latest report of one endpoint."""

    __slots__ = ("_first_report_at", "_last_report_at", "_weight", "settings")

    def __init__(self, settings: BackendUtilization) -> None:
        self.settings = settings
        self._weight = 0
        self._first_report_at: float | None = None
        """When the present series of reports began; None before the first report."""
        self._last_report_at = 0.0

    def update(self, headers: Headers, now: float) -> None:
        """A response head or trailers have arrived."""
        if BINARY_HEADER not in headers and HEADER not in headers:
            return
        weight = weight_of(read_load_report(headers), self.settings)
        if weight is not None:
            if self._first_report_at is None:
                self._first_report_at = now
            self._weight, self._last_report_at = weight, now

    def weight(self, now: float) -> int | None:
        """The weight, or None if there is no report, if the reports began too recently, or if they have stopped."""
        if self._first_report_at is None:
            return None
        if now - self._last_report_at > self.settings.expiration:
            self._first_report_at = None
            return None
        return self._weight if now - self._first_report_at >= self.settings.stabilization else None
