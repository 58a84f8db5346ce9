"""Calls Mixer adapters that run as separate programs with a gRPC API.

An adapter defines how long its response is valid. The proxy caches it for equal instances, because the adapter gets
nothing else of a request.

Source: ``mixer/pkg/protobuf/yaml/dynamic/handler.go`` and ``mixer/pkg/runtime/dispatcher`` of Istio 1.4.
"""

from __future__ import annotations

import logging
from base64 import b64decode
from collections.abc import Awaitable, Callable, Iterator
from hashlib import sha256
from itertools import count
from typing import Any, Final

import attrs
import trio

from meshd.caches import put_newest
from meshd.features.mixer.filters.abc import AdapterContext, Instance, Refusal, quota_exhausted
from meshd.features.mixer.filters.attributes import OUTPUTS
from meshd.features.mixer.language.protobuf import read_map, read_outputs, write_message
from meshd.features.mixer.language.values import EvaluationError
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.log_limit import LogLimit
from meshd.net.protobuf import (
    InvalidMessage,
    bytes_field,
    field,
    fields_of,
    integer_field,
    read_seconds,
    repeated_field,
    signed_field,
    status_detail,
)
from meshd.policy.grpc import grpc_request, response_message
from meshd.protocol.snapshot.mixer_reports import MixerRemote
from meshd.protocol.snapshot.mixer_rules import MixerAction
from meshd.request.exchange import Exchange, Reply, Subrequest
from meshd.telemetry.metrics.prometheus import Counter, Registry
from meshd.units import KIB

MAX_CACHED_RESPONSES: Final = 10_000
"""The maximum number of cached responses for one action; the one with the oldest use is removed first. Source: the cache
of Istio 1.4's proxies."""
MAX_CACHED_SIZE: Final = 2 * KIB
"""The maximum size of a cached response in bytes. A full cache needs 30 MB."""
INSTANCE, CONFIG, DEDUPLICATION, AMOUNTS = 1, 2, 3, 4
"""The field numbers in the request message of a template's service. ``mixgen`` uses the same numbers for every template."""
DIRECT_RESPONSE: Final = b"istio.policy.v1beta1.DirectHttpResponse"
ADAPTER_FAILED: Final = "an external Mixer adapter did not respond correctly"
_COOKIES: Final = b"set-cookie"

# The admin page `/logging` finds the loggers of filters by this prefix.
_log = logging.getLogger("meshd.policy.mixer.grpc")


@attrs.frozen
class Verdict:
    """The decision of an adapter."""

    refusal: Refusal | None = None
    outputs: tuple[tuple[str, Any], ...] = ()
    valid_duration: float = 0.0
    valid_uses: int = 0
    """The number of requests for which the decision is valid; 0 for no limit."""


@attrs.define
class _CachedVerdict:
    verdict: Verdict
    until: float
    remaining_uses: int
    """0 for no limit."""


class VerdictCache:
    """The cached responses by their instance. They continue to exist when the configuration changes."""

    def __init__(self) -> None:
        # The response with the oldest use is first.
        self._verdicts: dict[bytes, _CachedVerdict] = {}

    def find(self, key: bytes, now: float) -> Verdict | None:
        """Use a cached response once more; None if there is no valid one."""
        cached = self._verdicts.pop(key, None)
        if cached is None or now >= cached.until:
            return None
        if cached.remaining_uses != 1:
            cached.remaining_uses -= bool(cached.remaining_uses)
            self._verdicts[key] = cached
        return cached.verdict

    def keep(self, key: bytes, verdict: Verdict, now: float) -> None:
        """Cache a response for as long as it is valid."""
        # The request that caused the response was its first use.
        if verdict.valid_duration <= 0 or verdict.valid_uses == 1:
            return
        cached = _CachedVerdict(verdict, now + verdict.valid_duration, max(verdict.valid_uses - 1, 0))
        put_newest(self._verdicts, key, cached, MAX_CACHED_RESPONSES)


@attrs.frozen(eq=False)
class AdapterClient:
    """Calls one adapter for one action."""

    remote: MixerRemote
    rule: str
    handler: str
    log_failure: Callable[[str], None]
    answered: Counter
    failed: Counter
    numbers: Iterator[int]
    """Numbers that let the adapter recognize a repeated request."""
    config: bytes = attrs.field(init=False, repr=False)

    @config.default
    def _read_config(self) -> bytes:
        return field(CONFIG, b64decode(self.remote.config)) if self.remote.config else b""

    async def call(self, exchange: Exchange, message: bytes) -> bytes:
        """Call the adapter and return its response message.

        Args:
            exchange: The exchange that sends the call.
            message: The instance, without the fields that are the same in all requests.

        Raises:
            EvaluationError: there is no response. The failure is logged and counted.
        """
        message += self.config + field(DEDUPLICATION, b"%d" % next(self.numbers))
        try:
            return response_message(await exchange.send_subrequest(make_adapter_request(self.remote, message)))
        except CallFailed as error:
            raise self.fail(str(error)) from error

    def fail(self, reason: str) -> EvaluationError:
        """Log and count a failed call."""
        self.failed.inc()
        self.log_failure(reason)
        return EvaluationError(
            f"{self.handler} of {self.rule} at {self.remote.host} did not respond correctly: {reason}"
        )


def make_adapter_request(remote: MixerRemote, message: bytes) -> Subrequest:
    """The request for a method of the adapter."""
    return grpc_request(remote.cluster, remote.host, remote.method, message, remote.timeout)


def counters_of(registry: Registry, rule: str, handler: str) -> tuple[Counter, Counter]:
    """The counters for responses and for failures."""
    calls = registry.counter(
        "meshd_mixer_adapter_calls_total",
        "Calls of external Mixer adapters by their outcome.",
        ("rule", "handler", "outcome"),
    )
    name = rule.removeprefix("rule ")
    return calls.labels(name, handler, "answered"), calls.labels(name, handler, "failed")


def make_adapter_client(action: MixerAction, adapter_context: AdapterContext) -> AdapterClient:
    """Create the client for an action of a rule."""
    remote, context = action.remote, adapter_context.context
    assert remote is not None
    timers = context.surroundings.timers if context.surroundings is not None else None
    log_limit = context.kept.find("mixer adapters' log", lambda: LogLimit(timers)) if timers is not None else None

    def log_failure(reason: str) -> None:
        if log_limit is not None:
            kind = {"rule": adapter_context.rule.removeprefix("rule "), "handler": action.handler}
            log_limit.log(
                _log, logging.WARNING, ADAPTER_FAILED, kind=kind, extra={"address": remote.host, "error": reason}
            )

    counters = counters_of(context.registry, adapter_context.rule, action.handler)
    return AdapterClient(
        remote, adapter_context.rule, action.handler, log_failure, *counters, count(int(context.rng.random() * 2**63))
    )


def make_check(action: MixerAction, adapter_context: AdapterContext) -> Callable[[Instance], Awaitable[Refusal | None]]:
    """Create the adapter of a check."""
    remote = action.remote
    assert remote is not None
    client = make_adapter_client(action, adapter_context)
    # With another configuration, the adapter may decide differently.
    cache = adapter_context.context.kept.find(
        ("mixer answers", adapter_context.rule, action.handler, action.instance, remote), VerdictCache
    )

    async def call(instance: Instance) -> Refusal | None:
        message = write_message(remote.parts, instance.values)
        key = sha256(message).digest()
        verdict = cache.find(key, trio.current_time())
        if verdict is None:
            data = await client.call(instance.exchange, field(INSTANCE, message))
            try:
                verdict = read_verdict(remote, data)
            except (InvalidMessage, ValueError) as error:
                raise client.fail(f"its response does not match its template: {error}") from error
            client.answered.inc()
            if len(data) <= MAX_CACHED_SIZE:
                cache.keep(key, verdict, trio.current_time())
        if verdict.outputs:
            instance.exchange.note({OUTPUTS: dict(verdict.outputs)})
        return verdict.refusal

    return call


def make_quota(action: MixerAction, adapter_context: AdapterContext) -> Callable[[Instance], Awaitable[Refusal | None]]:
    """Create the adapter of a quota."""
    remote = action.remote
    assert remote is not None
    client = make_adapter_client(action, adapter_context)
    name = action.instance.encode()

    async def call(instance: Instance) -> Refusal | None:
        amounts = field(1, field(1, name) + field(2, integer_field(1, instance.amount)))
        message = field(INSTANCE, write_message(remote.parts, instance.values))
        data = await client.call(instance.exchange, message + field(AMOUNTS, amounts))
        try:
            granted = read_granted(data, name)
        except InvalidMessage as error:
            raise client.fail(f"its response is not a valid quota result: {error}") from error
        if granted is None:
            raise client.fail(f"its response does not contain the quota {action.instance}")
        client.answered.inc()
        if granted > 0:
            # Istio 1.4's proxies also accept a part of the requested amount.
            return None
        return quota_exhausted(action)

    return call


def read_granted(data: bytes, name: bytes) -> int | None:
    """The amount that a ``QuotaResult`` grants; None if it does not contain the quota.

    Raises:
        InvalidMessage: the data is not such a message.
    """
    entries = [fields_of(each) for each in repeated_field(data, 1)]
    return next(
        (signed_field(fields_of(bytes_field(each, 2)), 3) for each in entries if bytes_field(each, 1) == name), None
    )


def read_verdict(remote: MixerRemote, data: bytes) -> Verdict:
    """The decision in a response to a check.

    Raises:
        InvalidMessage: the data is not such a message.
        ValueError: it defines an invalid reply for the client.
    """
    fields = fields_of(data) if remote.gives else {1: data}
    result = fields_of(bytes_field(fields, 1))
    outputs = read_outputs(bytes_field(fields, 2), remote.outputs) if remote.outputs else {}
    return Verdict(
        _refusal(bytes_field(result, 1)),
        tuple((f"{remote.name}.output.{name}", value) for name, value in outputs.items()),
        read_seconds(bytes_field(result, 2)),
        signed_field(result, 3),
    )


def _refusal(data: bytes) -> Refusal | None:
    """The refusal in a ``google.rpc.Status``; None if the status is OK."""
    status = fields_of(data)
    code = signed_field(status, 1)
    if code == Code.OK:
        return None
    code = code if code in set(Code) else Code.UNKNOWN
    message = bytes_field(status, 2).decode("utf-8", "replace")
    response = status_detail(data, DIRECT_RESPONSE)
    return Refusal(code, message, None if response is None else _reply(response))


def _reply(data: bytes) -> Reply:
    """The reply in a ``DirectHttpResponse``; the status 0 stands for the default status of the code."""
    fields = fields_of(data)
    status = signed_field(fields, 1)
    if status and not 200 <= status <= 599:
        raise ValueError(f"the status {status} is not valid for a reply")
    headers = []
    for name, text in read_map(repeated_field(data, 3)).items():
        key, value = name.lower().encode("ascii"), text.encode()
        if not key or any(byte in key + value for byte in (b"\r", b"\n", b"\0")):
            raise ValueError(f"the header {name!r:.80} is not valid for a reply")
        # As in Mixer, several cookies are one text with commas.
        headers += [(key, each) for each in value.split(b",")] if key == _COOKIES else [(key, value)]
    return Reply(status, bytes_field(fields, 2), tuple(headers))
