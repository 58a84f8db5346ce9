"""The rules of Istio 1.4's Mixer that a proxy checks before it forwards a request. Pure values.

``match``, ``values`` and similar fields are expressions (``features/mixer/language/``).
"""

from __future__ import annotations

import attrs

from meshd.protocol.snapshot.mixer_reports import MixerRemote


@attrs.frozen
class MixerLimit:
    """An amount for a number of seconds, or without an end (0), for instances with these dimensions."""

    amount: int
    seconds: float = 0.0
    dimensions: tuple[tuple[str, str], ...] = ()
    rolls_by: float = 0.0
    """The step in seconds for a rolling window: the amount used in a step returns when the step is old enough. 0 for a
    fixed window. For ``redisquota``."""


@attrs.frozen
class MixerCharge:
    """The amount that a request uses of a quota if ``when`` is true; "" is always true."""

    amount: int
    when: str = ""


@attrs.frozen
class MixerAction:
    """A call of an adapter with an instance.

    ``adapter`` is a name in ``features/mixer/filters/adapters.py``. Each field after ``values`` is a setting of one adapter.
    """

    adapter: str
    handler: str
    """The name of the handler in responses: ``denier.default``."""
    instance: str
    """The name and the namespace of the instance; both are part of the counter's key."""
    values: tuple[tuple[str, str], ...] = ()
    code: int = 0
    message: str = ""
    entries: tuple[str, ...] = ()
    entry_type: str = ""
    refuses_listed: bool = False
    limits: tuple[MixerLimit, ...] = ()
    """The limits; the first one that matches applies."""
    charges: tuple[MixerCharge, ...] = ()
    redis: str = ""
    """The URL of the Redis server where ``redisquota`` counts."""
    remote: MixerRemote | None = None
    """An external adapter, which gets ``values`` as a message."""
    provider: str = ""
    """The URL of the list for ``listchecker by URL``, loaded every ``refresh`` seconds. After ``ttl`` seconds without a
    successful load, the list is discarded."""
    refresh: float = 60.0
    ttl: float = 300.0


@attrs.frozen
class MixerHeader:
    """A header to set, add (APPEND) or remove (REMOVE)."""

    name: str
    operation: str
    values: tuple[str, ...] = ()


@attrs.frozen
class MixerRule:
    """The actions for requests that match."""

    resource: str
    """The resource, such as ``rule default/checkversion``."""
    match: str = ""
    actions: tuple[MixerAction, ...] = ()
    request: tuple[MixerHeader, ...] = ()
    response: tuple[MixerHeader, ...] = ()


@attrs.frozen
class MixerRules:
    """The rules of a workload, and the workload's attributes for them."""

    rules: tuple[MixerRule, ...]
    labels: tuple[tuple[str, str], ...] = ()
    namespace: str = ""
    workload: str = ""
    identity: str = ""
    service: str = ""
    """The host of a service of the workload; "" if it has none."""
    fail_open: bool = False
    """Allow requests if no adapter can decide (``policyCheckFailOpen``)."""
    adapter_ports: tuple[int, ...] = ()
    """The ports on which the workload itself is an adapter. Requests to them call no adapter."""
