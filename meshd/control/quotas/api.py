"""The API for quotas: proxies request leases, and operators read or reset the used amounts.

A proxy can only use the limits in its own configuration, and its reports count only for itself. Its certificate
contains its identity.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from hashlib import blake2b
from heapq import nlargest
from typing import Final

import attrs
import trio

from meshd.config.model.proxy import ProxyAttributes
from meshd.control.api.operator.roles import ANONYMOUS, Operator, Role, RoleGuard
from meshd.control.api.proxy.handlers import ProxyApi
from meshd.control.api.requests import Refusal, Request, Response, Routes, uncached_response
from meshd.control.publisher import Publisher
from meshd.control.quotas.counters import SharedQuotas
from meshd.control.registry.status import Node
from meshd.errors import ConfigError
from meshd.masking import is_secret_attribute
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.messages.quota import (
    SEPARATOR,
    AllowanceRequest,
    AllowanceResponse,
    Consumption,
    LeaseRequest,
    LeaseResponse,
    QuotaRequest,
    QuotaRow,
    QuotasResponse,
    consumer_name,
    hashed_name,
)
from meshd.protocol.snapshot.filters import Quota
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport
from meshd.text import format_count

MAX_LISTED_CONSUMERS: Final = 100

MAX_HOLDER_NAME_LENGTH: Final = 32

COMPILE_TIMEOUT: Final = 0.05
"""Seconds that a lease waits for a compilation. Then it uses the previous limits."""


@attrs.frozen
class QuotaUsageApi:
    """The handlers with which operators see and reset the use of quotas."""

    counters: SharedQuotas
    record: Callable[..., None]
    """Writes a line of the audit log."""
    secret_names: Callable[[], Collection[str]]
    """The headers that only the policies of the mesh make secret."""

    def handlers(self, allow: RoleGuard) -> Routes:
        show = allow(Role.VIEWER, "see quota usage", self.show)
        return {
            (b"GET", "/v1/quotas"): show,
            (b"POST", "/v1/quotas"): show,
            (b"POST", "/v1/quotas/reset"): allow(Role.EDITOR, "reset quotas", self._reset),
        }

    async def show(self, request: Request, operator: Operator = ANONYMOUS) -> Response:
        """The use of the quotas that a POST selects, otherwise of all."""
        message = read(QuotaRequest, request.body) if request.method == b"POST" else QuotaRequest()
        response = self.answer(message)
        if operator.role >= Role.EDITOR:
            return response
        return mask_consumers(response, self.counters.quotas(), self.secret_names())

    async def _reset(self, request: Request, operator: Operator) -> Response:
        message = read(QuotaRequest, request.body)
        if not message.name or not message.consumer:
            raise Refusal(
                400, "bad_request", "the request must have the name of the quota and the consumer: name and consumer"
            )
        for quota in self._find(message.name):
            if quota.redis:
                raise Refusal(
                    400, "elsewhere", f"Redis counts {quota.allowance.name}, at {quota.redis}: reset it there"
                )
            consumer = self._consumer(quota, message.consumer)
            masked = _masked_key(quota, consumer, self.secret_names())
            self.record("quota_reset", by=operator.name, quota=message.name, consumer=masked)
            if not self.counters.reset(quota.allowance, consumer):
                raise Refusal(
                    400, "no_consumer", f"{_format_key(consumer)!r} has not used {message.name} in this period"
                )
        return self.answer(message)

    def answer(self, message: QuotaRequest) -> Response:
        """Return the use of quotas.

        Raises:
            Refusal: there is no quota with this name, or the request needs a name.
        """
        if message.all and not message.name:
            # One quota can have 100,000 consumers, and the control plane does nothing else while it writes them.
            raise Refusal(400, "bad_request", "all consumers are listed only for one quota: add its name")
        rows = tuple(self._row(quota, message) for quota in self._find(message.name))
        return uncached_response(write(QuotasResponse(rows)))

    def _find(self, name: str) -> list[Quota]:
        all_quotas = sorted(self.counters.quotas(), key=lambda quota: quota.allowance.name)
        quotas = [quota for quota in all_quotas if name in ("", _quota_name(quota))]
        if name and not quotas:
            names = ", ".join(_quota_name(quota) for quota in all_quotas[:20])
            hint = f"the existing ones are: {names}" if names else "docs/traffic/quotas.md explains how to write one"
            raise Refusal(400, "no_quota", f"there is no Quota {name[:80]!r}; {hint}")
        return quotas

    def _row(self, quota: Quota, message: QuotaRequest) -> QuotaRow:
        allowance = quota.allowance
        used = self.counters.used(allowance)
        begun, ends = self.counters.period(allowance)
        if message.consumer:
            key = self._consumer(quota, message.consumer)
            shown = [(key, used.get(key, 0))]
        else:
            shown = nlargest(len(used) if message.all else MAX_LISTED_CONSUMERS, used.items(), key=lambda each: each[1])
        rows = tuple(Consumption(_format_key(key), number) for key, number in shown)
        return QuotaRow(
            _quota_name(quota), allowance.amount, allowance.period, begun, ends, len(used), rows, quota.redis
        )

    def _consumer(self, quota: Quota, values: tuple[str, ...]) -> str:
        """Return the key of a consumer, from the complete values or from the values as they are shown."""
        if len(values) != len(quota.by):
            raise Refusal(
                400,
                "bad_request",
                f"{quota.allowance.name} identifies consumers by {format_count(len(quota.by), 'value')}, not {len(values)}: "
                f"{', '.join(quota.by) or 'it counts all requests together'}",
            )
        as_shown = SEPARATOR.join(values)
        if as_shown in self.counters.used(quota.allowance):
            return as_shown
        return consumer_name(quota.by, [value.encode("utf-8", "surrogateescape") for value in values])


def _quota_name(quota: Quota) -> str:
    return quota.allowance.name.partition(" ")[2]


def mask_consumers(response: Response, quotas: Iterable[Quota], secret_names: Collection[str] = ()) -> Response:
    """A ``QuotasResponse`` for viewers. A short API key is its own name, and only editors may see keys."""
    by_name = {_quota_name(quota): quota for quota in quotas}
    rows = []
    for row in read(QuotasResponse, response.body, limit=len(response.body), lenient=True).quotas:
        if quota := by_name.get(row.name):
            used = (attrs.evolve(each, consumer=_masked_key(quota, each.consumer, secret_names)) for each in row.used)
            rows.append(attrs.evolve(row, used=tuple(used)))
    return uncached_response(write(QuotasResponse(tuple(rows))))


def _masked_key(quota: Quota, key: str, secret_names: Collection[str]) -> str:
    is_secret = any(is_secret_attribute(attribute, secret_names) for attribute in quota.by)
    return hashed_name(key) if is_secret else key


def _format_key(key: str) -> str:
    return key.replace(SEPARATOR, ", ")


@attrs.define(eq=False)
class QuotaLeaseApi:
    """The handler with which proxies get their leases of shared limits."""

    counters: SharedQuotas
    polling: ProxyApi
    publisher: Publisher[object, ProxyAttributes]
    lend: Callable[[Allowance, Sequence[LeaseReport]], Awaitable[tuple[Lease, ...]]] | None = None
    """Gets the leases instead of ``counters``, if another control plane may count."""

    @property
    def routes(self) -> Routes:
        return {(b"POST", "/v1/leases"): self.lease}

    async def lease(self, request: Request) -> Response:
        """``POST /v1/leases``."""
        # A proxy unregisters before it drains.
        node = self.polling.node_of(request, left=True)
        message = read(LeaseRequest, request.body)
        with trio.move_on_after(COMPILE_TIMEOUT):
            await self.publisher.catch_up((node.scope,))
        replies = tuple([await self._reply(node, allowance_request) for allowance_request in message.requests])
        return uncached_response(write(LeaseResponse(replies)))

    async def _reply(self, node: Node, allowance_request: AllowanceRequest) -> AllowanceResponse:
        # After a start, the snapshot of this proxy may not have been compiled yet.
        if self.publisher.allowance(node.scope, allowance_request.allowance) is None:
            await self.publisher.catch_up((node.scope,))
        allowance = self.publisher.allowance(node.scope, allowance_request.allowance)
        if allowance is None:
            return AllowanceResponse(
                refused=f"the configuration of {node.key.name} has no shared limit {allowance_request.allowance[:80]!r}"
            )
        # The proxy's identity is part of the holder's name, so that no proxy can report for another one.
        owner = blake2b(f"{node.key.spiffe_id} {node.key.name}".encode(), digest_size=8).hexdigest()
        reports = []
        for report in allowance_request.reports:
            if len(report.holder) > MAX_HOLDER_NAME_LENGTH:
                raise ConfigError(
                    f"the name has more than {MAX_HOLDER_NAME_LENGTH} characters, which is the limit", path="holder"
                )
            reports.append(attrs.evolve(report, holder=f"{owner} {report.holder}"))
        return AllowanceResponse(
            self.counters.lend(allowance, reports) if self.lend is None else await self.lend(allowance, reports)
        )
