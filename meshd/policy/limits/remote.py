"""The filter for Envoy's ``ratelimit``: a rate limit service gets the descriptors that actions create.

``service.py`` calls the service. This module gives the responses the configured status and headers.
"""

from __future__ import annotations

from meshd.errors import ResponseFlag
from meshd.policy.context import FilterContext
from meshd.policy.headers.edits import compile_response
from meshd.policy.headers.mutations import compile_mutations, mutated_headers
from meshd.policy.limits.actions import ActionDescriptor
from meshd.policy.limits.filter import NO_RETRY_HEADER
from meshd.policy.limits.service import ServiceLimiter
from meshd.protocol.snapshot.filters import GlobalRateLimit
from meshd.protocol.snapshot.matches import Recorder
from meshd.request.exchange import Exchange, Next, Reply, Response


class GlobalLimiter:
    """The filter.

    Raises (when created):
        ConfigError: a header or a regular expression is invalid.
    """

    __slots__ = ("_descriptors", "_limiter", "_mark_refusal", "_specification")

    def __init__(self, specification: GlobalRateLimit, context: FilterContext) -> None:
        self._specification = specification
        self._descriptors = tuple(map(ActionDescriptor, specification.actions))
        self._limiter = ServiceLimiter(specification.service, context, mark_refusals=False)
        self._mark_refusal = compile_mutations(specification.refusal_headers, compile_response)

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        specification = self._specification
        descriptors = [entries for each in self._descriptors if (entries := each.read(exchange))]
        result = await self._limiter.limit(exchange, descriptors, next)
        if not isinstance(result, Reply):
            return result
        if ResponseFlag.RATE_LIMITED not in result.flags:
            result.status = specification.error_status
            return result
        result.status = specification.status
        if not specification.resource_exhausted:
            result.grpc_status = -1
        if specification.marks_refusals:
            result.headers = (*result.headers, NO_RETRY_HEADER)
        result.headers = mutated_headers(exchange, result, self._mark_refusal)
        return result

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report to a recorder which data the service would get, without a call."""
        for each in self._descriptors:
            if entries := each.read(exchange):
                record(self._limiter.explain_call(entries))
        return None
