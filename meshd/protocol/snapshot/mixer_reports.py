"""The reports that rules of Istio 1.4's Mixer make of finished requests, and the external adapters that receive them. Pure.

The control plane reads the descriptors of the templates. A proxy gets only the steps to write one message, so it
needs neither the descriptors nor a library for them.

``match``, ``value`` and similar fields are expressions (``features/mixer/language/``).
"""

from __future__ import annotations

import attrs


@attrs.frozen
class MixerPart:
    """One step to write an instance as a message of its template.

    ``kind`` is one of these:

    - ``raw``: add the bytes in ``text``, which is base64.
    - ``open``: start a message or a packed list in field ``number``. ``close`` ends it.
    - Any other: write the instance's value with the name ``text`` in this type: a scalar type of protocol
      buffers, or a type of ``istio.policy.v1beta1``.
    """

    kind: str
    number: int = 0
    """The field number; 0 in a packed list, whose items have none."""
    text: str = ""
    type: str = ""
    """The type of the expression, if the field accepts several."""
    names: tuple[tuple[str, int], ...] = ()
    """The members of an ``enum``."""


@attrs.frozen
class MixerOutput:
    """An output field of an adapter's response; rules use it by its name."""

    number: int
    name: str
    kind: str
    """The same as in ``MixerPart``, or ``map``."""
    type: str
    """The type in expressions."""


@attrs.frozen
class MixerRemote:
    """An external adapter with a gRPC interface."""

    cluster: str
    host: str
    """The service with its port."""
    method: str
    """``/keyval.HandleKeyvalService/HandleKeyval``."""
    parts: tuple[MixerPart, ...]
    config: str = ""
    """The settings of the handler as an ``Any`` in base64; "" if the adapter has none."""
    timeout: float = 5.0
    name: str = ""
    """The name of the action, which comes before the names of its outputs: ``x`` of ``x.output.value``."""
    gives: bool = False
    """Whether the template has an output."""
    outputs: tuple[MixerOutput, ...] = ()


@attrs.frozen
class MixerMetric:
    """A metric of the adapter ``prometheus``."""

    name: str
    """The name with the prefix of its namespace: ``istio_double_request_count``."""
    kind: str
    """``COUNTER``, ``GAUGE`` or ``DISTRIBUTION``."""
    value: str
    labels: tuple[tuple[str, str], ...] = ()
    help: str = ""
    buckets: tuple[float, ...] = ()
    """The upper bounds of a ``DISTRIBUTION``."""


@attrs.frozen
class MixerLine:
    """A line of the adapter ``stdio``, for an instance of ``logentry`` or ``metric``."""

    instance: str
    """``newlog.instance.istio-system``."""
    severity: str = ""
    """An expression; "" if ``level`` always applies."""
    timestamp: str = ""
    """An expression; "" for the time of writing."""
    variables: tuple[tuple[str, str], ...] = ()
    levels: tuple[tuple[str, str], ...] = ()
    """The level for each severity: ``info``, ``warn`` or ``error``."""
    level: str = "info"
    """The level for severities that ``levels`` does not have."""
    min_level: str = attrs.field(default="info", metadata={"key": "least"})
    """The lowest level that is written."""
    json: bool = True


@attrs.frozen
class MixerRecord:
    """A record of the adapter ``fluentd``, for an instance of ``logentry``."""

    cluster: str
    handler: str
    instance: str
    severity: str = ""
    timestamp: str = ""
    variables: tuple[tuple[str, str], ...] = ()
    milliseconds: bool = False
    """Write durations as integers instead of text."""
    held: int = 1024
    """The maximum number of waiting records."""
    batch: int = 8 * 1024 * 1024
    """The maximum size of one batch in bytes."""
    interval: float = 1.0
    timeout: float = 60.0


@attrs.frozen
class MixerTold:
    """An instance for an external adapter."""

    remote: MixerRemote
    handler: str
    values: tuple[tuple[str, str], ...] = ()


@attrs.frozen
class MixerReport:
    """The reports of one rule for requests that match it."""

    resource: str
    """``rule istio-system/doubleprom``."""
    match: str = ""
    metrics: tuple[MixerMetric, ...] = ()
    lines: tuple[MixerLine, ...] = ()
    remote_reports: tuple[MixerTold, ...] = attrs.field(default=(), metadata={"key": "told"})
    records: tuple[MixerRecord, ...] = ()


@attrs.frozen
class MixerReports:
    """All reports of a proxy, and the workload's attributes for them."""

    reports: tuple[MixerReport, ...]
    service: str = ""
    """The host of a service of the workload; "" if it has none."""
    adapter_ports: tuple[int, ...] = ()
    """The same as in ``MixerRules``."""
