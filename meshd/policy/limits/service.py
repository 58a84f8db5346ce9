"""The filter for an external rate limit service with Envoy's gRPC API, and the messages of that API.

gRPC clients get RESOURCE_EXHAUSTED, as for the limits that a proxy counts itself. Flags, details and counters are
Envoy's.

Sources: ``envoy/service/ratelimit/v3/rls.proto``, ``envoy/extensions/common/ratelimit/v3/ratelimit.proto``, and
Envoy's ``source/extensions/filters/{http,common}/ratelimit``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.errors import ResponseFlag
from meshd.net.grpc.messages import declare, decode, to_json
from meshd.net.grpc.wire import CallFailed
from meshd.net.http.headers import Headers
from meshd.policy.authz.index import NO_KEYS, common_required_values
from meshd.policy.authz.rules import Rule, compile_scope
from meshd.policy.context import FilterContext, filter_step
from meshd.policy.ext_authz.result import AuthorizerHeaderEdit, HeaderAppendMode, edit_headers
from meshd.policy.grpc import grpc_request, response_message
from meshd.policy.limits.actions import Entries
from meshd.policy.limits.attributes import Reader, reader_of
from meshd.policy.limits.filter import NO_RETRY_HEADER, RESOURCE_EXHAUSTED
from meshd.policy.limits.index import compile_limit_selector
from meshd.policy.limits.metrics import dry_run_requests_counter, policy_name, rate_limited_requests_counter
from meshd.policy.limits.rules import dry_run_log_metadata
from meshd.protocol.snapshot.filters import RateLimitDescriptor, RateLimitService
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.protocol.snapshot.route import first_cluster
from meshd.request.exchange import Exchange, Next, Reply, Response, Subrequest

METHOD: Final = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit"

OVER_LIMIT: Final = 2
"""The code of a response for a reached limit."""
UNITS: Final[Mapping[int, int]] = {1: 1, 2: 60, 3: 3600, 4: 86400, 5: 2592000, 6: 31536000, 7: 604800}
"""The seconds of each ``RateLimit.Unit``: SECOND, MINUTE, HOUR, DAY, MONTH, YEAR, WEEK."""

MESSAGES: Final = declare(
    "envoy.service.ratelimit.v3",
    {
        "RateLimitRequest": {"domain": (1, "string"), "descriptors": (2, "repeated RateLimitDescriptor")},
        "RateLimitDescriptor": {"entries": (1, "repeated Entry")},
        "Entry": {"key": (1, "string"), "value": (2, "string")},
        "RateLimitResponse": {
            "overall_code": (1, "int32"),
            "statuses": (2, "repeated DescriptorStatus"),
            "response_headers_to_add": (3, "repeated HeaderValue"),
            "request_headers_to_add": (4, "repeated HeaderValue"),
            "raw_body": (5, "bytes"),
            "dynamic_metadata": (6, "google.protobuf.Struct"),
        },
        "DescriptorStatus": {
            "code": (1, "int32"),
            "current_limit": (2, "RateLimit"),
            "limit_remaining": (3, "uint32"),
            "duration_until_reset": (4, "google.protobuf.Duration"),
        },
        "RateLimit": {"requests_per_unit": (1, "uint32"), "unit": (2, "int32"), "name": (3, "string")},
        "HeaderValue": {"key": (1, "string"), "value": (2, "string")},
    },
)
"""The classes of the messages."""


# The requests to a rate limit service, and the meaning of its responses.


@attrs.frozen(eq=False)
class Descriptor:
    """One compiled descriptor."""

    keys: tuple[tuple[str, str, Reader | None], ...]
    rule: Rule | None

    @classmethod
    def of(cls, specification: RateLimitDescriptor, resource: str, index: int) -> Descriptor:
        """Compile one descriptor.

        Raises:
            ConfigError: requests do not have one of the attributes.
        """
        keys = tuple((each.key, each.value, reader_of(each.by) if each.by else None) for each in specification.entries)
        only = specification.only
        return cls(keys, None if only is None else compile_scope(only, resource, index))

    def read(self, exchange: Exchange) -> Entries:
        """The entries for a request; empty if one of the values is missing."""
        entries = [
            (key, value if read is None else read(exchange).decode("utf-8", "replace"))
            for key, value, read in self.keys
        ]
        return entries if all(value for _, value in entries) else []


@attrs.frozen
class Verdict:
    """The decision in a response."""

    over_limit: bool = False
    failure: str = ""
    """The reason if there is no valid response."""
    body: bytes = b""
    request: tuple[AuthorizerHeaderEdit, ...] = ()
    """Headers for the application."""
    response: tuple[AuthorizerHeaderEdit, ...] = ()
    """Headers for the client."""
    metadata: Mapping[str, Any] = {}
    """Data for the access log."""


def make_rate_limit_request(specification: RateLimitService, descriptors: Iterable[Entries]) -> Subrequest:
    """Create the request to the service for one request of a client."""
    message = MESSAGES.RateLimitRequest(domain=specification.domain)
    for entries in descriptors:
        descriptor = message.descriptors.add()
        for key, value in entries:
            descriptor.entries.add(key=key, value=value)
    return grpc_request(
        specification.cluster, specification.host, METHOD, message.SerializeToString(), specification.timeout
    )


def _read_verdict(message: Any, *, add_headers: bool, mark_refusals: bool) -> Verdict:
    over_limit = message.overall_code == OVER_LIMIT
    response = [*_edits(message.response_headers_to_add), *(_limit_headers(message.statuses) if add_headers else ())]
    if over_limit and mark_refusals:
        waits = (each.duration_until_reset.seconds for each in message.statuses if each.code == OVER_LIMIT)
        wait = max(waits, default=0)
        response += [AuthorizerHeaderEdit(b"retry-after", b"%d" % wait)] if wait > 0 else []
        response.append(AuthorizerHeaderEdit(*NO_RETRY_HEADER))
    metadata = to_json(message.dynamic_metadata) if message.HasField("dynamic_metadata") else {}
    return Verdict(
        over_limit, "", message.raw_body, tuple(_edits(message.request_headers_to_add)), tuple(response), metadata
    )


def _edits(headers: Iterable[Any]) -> Iterator[AuthorizerHeaderEdit]:
    return (
        AuthorizerHeaderEdit(each.key.lower().encode(), each.value.encode(), HeaderAppendMode.ADD) for each in headers
    )


def _limit_headers(statuses: Iterable[Any]) -> Iterator[AuthorizerHeaderEdit]:
    """The headers ``x-ratelimit-*`` for the limit with the smallest remaining number.

    The first one also has the quotas of all limits: ``10, 10;w=1, 1000;w=3600``.
    """
    with_limit = [each for each in statuses if each.HasField("current_limit")]
    if not with_limit:
        return
    tightest = min(with_limit, key=lambda each: each.limit_remaining)
    quotas = [str(tightest.current_limit.requests_per_unit)]
    for limit in (each.current_limit for each in with_limit):
        name = f';name="{limit.name}"' if limit.name else ""
        if limit.unit in UNITS:
            quotas.append(f"{limit.requests_per_unit};w={UNITS[limit.unit]}{name}")
    yield AuthorizerHeaderEdit(b"x-ratelimit-limit", ", ".join(quotas).encode())
    yield AuthorizerHeaderEdit(b"x-ratelimit-remaining", b"%d" % tightest.limit_remaining)
    yield AuthorizerHeaderEdit(b"x-ratelimit-reset", b"%d" % tightest.duration_until_reset.seconds)


# The filter that waits for the decision of a rate limit service.

ENVOY_NAME: Final = "envoy.filters.http.ratelimit"


class ServiceLimiter:
    """Calls the service and applies its decision.

    With ``mark_refusals``, a refusal has the headers ``retry-after`` and ``x-envoy-ratelimited``.

    Raises (when created):
        ConfigError: a descriptor uses an attribute that requests do not have.
    """

    __slots__ = (
        "_counters",
        "_descriptors",
        "_dry_run",
        "_mark_refusals",
        "_name",
        "_refused",
        "_select",
        "_specification",
        "scope_keys",
    )

    def __init__(self, specification: RateLimitService, context: FilterContext, *, mark_refusals: bool = True) -> None:
        self._specification = specification
        self._mark_refusals = mark_refusals
        self._name = policy_name(specification.resource)
        self._descriptors = tuple(
            Descriptor.of(each, specification.resource, index) for index, each in enumerate(specification.descriptors)
        )
        pairs = zip(self._descriptors, specification.descriptors, strict=True)
        self._select = compile_limit_selector((each, original.only, each.rule) for each, original in pairs)
        keys = [NO_KEYS if each.rule is None else each.rule.keys for each in self._descriptors]
        self.scope_keys = common_required_values(keys) if keys else NO_KEYS
        """As in ``policy/scopes.py``: the filter does nothing for a request without a descriptor."""
        self._refused = rate_limited_requests_counter(context.registry)
        self._dry_run = dry_run_requests_counter(context.registry) if specification.dry_run else None
        self._counters = {
            outcome: context.registry.counter(f"envoy_cluster_ratelimit_{outcome}", text, ("cluster_name",))
            for outcome, text in (
                ("ok", "Requests that a rate limit service allowed."),
                ("over_limit", "Requests for which a rate limit service reported a reached limit."),
                ("error", "Requests for which a rate limit service failed."),
                ("failure_mode_allowed", "Requests that were allowed because a rate limit service failed."),
            )
        }

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        return await self.limit(exchange, self._descriptors_for(exchange), next)

    async def limit(self, exchange: Exchange, descriptors: list[Entries], next: Next) -> Response | Reply:
        """Send these descriptors to the service, and refuse the request or let it continue."""
        specification = self._specification
        if not descriptors or exchange.route is None:
            return await next(exchange)
        verdict = await self._call_service(exchange, descriptors)
        if verdict.metadata:
            exchange.note({ENVOY_NAME: verdict.metadata})
        reply = self._apply(exchange, verdict)
        if reply is not None:
            return reply
        if specification.dry_run:
            return await next(exchange)
        edit_headers(exchange.request.headers, verdict.request)
        response = await next(exchange)
        edit_headers(response.head.headers, verdict.response)
        return response

    async def _call_service(self, exchange: Exchange, descriptors: list[Entries]) -> Verdict:
        specification = self._specification
        if specification.problem:
            return Verdict(failure=specification.problem)
        result = await exchange.send_subrequest(make_rate_limit_request(specification, descriptors))
        if result.head is None:
            return Verdict(failure=result.failure)
        try:
            message = decode(MESSAGES.RateLimitResponse, response_message(result))
            verdict = _read_verdict(message, add_headers=specification.adds_headers, mark_refusals=self._mark_refusals)
            for edits in (verdict.request, verdict.response):
                # Check the headers now, before they have any effect.
                edit_headers(Headers(), edits)
        except (CallFailed, ValueError) as error:
            return Verdict(failure=str(error))
        return verdict

    def _descriptors_for(self, exchange: Exchange) -> list[Entries]:
        if exchange.connection.destination_port in self._specification.own_ports:
            return []
        return [entries for each in self._select(exchange) if (entries := each.read(exchange))]

    def _apply(self, exchange: Exchange, verdict: Verdict) -> Reply | None:
        """Count the decision, and refuse the request if necessary."""
        specification = self._specification
        if verdict.failure:
            self._count("error", exchange)
            if specification.failure_deny and not specification.dry_run:
                hint = "correct the resource" if specification.problem else "check the service"
                field = "failure_mode_deny" if specification.resource.startswith("EnvoyFilter ") else "failureModeDeny"
                return Reply(
                    500,
                    flags=(ResponseFlag.RATE_LIMIT_SERVICE_ERROR,),
                    detail="rate_limiter_error",
                    reason=f"{specification.resource}: the rate limit service failed: {verdict.failure}; "
                    f"{hint}, or remove {field}",
                )
            self._count("failure_mode_allowed", exchange)
            return None
        self._count("over_limit" if verdict.over_limit else "ok", exchange)
        if self._dry_run is not None:
            self._dry_run.labels(self._name, "denied" if verdict.over_limit else "allowed").inc()
            exchange.note({ENVOY_NAME: dry_run_log_metadata([self._name] if verdict.over_limit else [])})
            return None
        return self._refuse(verdict) if verdict.over_limit else None

    def _refuse(self, verdict: Verdict) -> Reply:
        self._refused.labels(self._name).inc()
        headers = Headers()
        edit_headers(headers, verdict.response)
        return Reply(
            429,
            verdict.body,
            tuple(headers.items()),
            flags=(ResponseFlag.RATE_LIMITED,),
            detail="request_rate_limited",
            reason=f"{self._specification.resource}: the rate limit service at {self._specification.host} reported that a limit is exceeded",
            grpc_status=RESOURCE_EXHAUSTED,
        )

    def _count(self, outcome: str, exchange: Exchange) -> None:
        self._counters[outcome].labels(first_cluster(exchange.route)).inc()

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report to a recorder which data the service would get, without a call."""
        is_own_port = exchange.connection.destination_port in self._specification.own_ports
        for each in self._descriptors:
            entries = each.read(exchange)
            if is_own_port:
                mismatch = "this workload is the rate limit service itself, so its own requests are not checked"
            elif each.rule is not None and (failed := each.rule.explain_mismatch(exchange)):
                mismatch = failed
            else:
                mismatch = "" if entries else "the request lacks one of its values"
            reason = mismatch or self._describe_call(entries)
            record(Step("filter", -1, not mismatch, reason, self._specification.resource, "rate-limit-service"))
        return None

    def explain_call(self, entries: Entries) -> Step:
        """The step of an explanation for one descriptor that the service gets."""
        return filter_step("rate-limit-service", self._describe_call(entries), self._specification.resource)

    def _describe_call(self, entries: Entries) -> str:
        specification = self._specification
        prefix = "in dry run, " if specification.dry_run else ""
        if specification.problem:
            return f"{prefix}the rate limit service cannot be called: {specification.problem}"
        described = ", ".join(f"{key} {value!r}" for key, value in entries)
        otherwise = "the request is refused" if specification.failure_deny else "the request is allowed"
        return (
            f"{prefix}{specification.host} checks {described}; "
            f"if it does not respond within {specification.timeout:g} s, {otherwise}"
        )
