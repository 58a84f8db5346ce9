"""The filter for the rules of Istio 1.4: it applies checks, then quotas, then header edits.

If the condition of a rule cannot be evaluated for a request, the rule does not match, as in Istio. If a rule matches,
but its instance cannot be created, the request is refused with 503. Istio's proxies also do this if Mixer does not
respond.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import attrs

from meshd.errors import ConfigError
from meshd.features.mixer.filters.abc import Adapter, AdapterContext, Instance, Refusal, describe_quota_usage
from meshd.features.mixer.filters.adapters import ADAPTERS
from meshd.features.mixer.filters.attributes import RequestAttributes, vocabulary_of
from meshd.features.mixer.language.compiler import compile_expression
from meshd.features.mixer.language.values import VOCABULARY, EvaluationError, ValueType, to_text
from meshd.net.grpc.wire import Code
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.policy.context import FilterContext, filter_step
from meshd.policy.ext_authz.result import AuthorizerHeaderEdit, HeaderAppendMode, Verdict, edit_request
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.protocol.snapshot.mixer_rules import MixerAction, MixerHeader, MixerRule, MixerRules
from meshd.request.exchange import Exchange, Next, ReadsResponse, Reply, Response

REQUEST_LINE_HEADERS = frozenset((b":path", b":authority", b":method", b"host"))


def edit_request_line(head: RequestHead, name: bytes, value: bytes) -> bool:
    """Set a part of the request line; an invalid value changes nothing. Return False if the name is a real header."""
    if name not in REQUEST_LINE_HEADERS:
        return name.startswith(b":")
    # A header with a line break is also ignored.
    with suppress(ValueError):
        edit_request(head, Verdict(request=(AuthorizerHeaderEdit(name, value, HeaderAppendMode.SET),)))
    return True


HTTP_STATUS: Final = (200, 408, 500, 400, 504, 404, 409, 403, 429, 412, 409, 400, 501, 500, 503, 500, 401)
"""The HTTP status of each gRPC code. Source: ``mixer/pkg/status``."""

Evaluate = Callable[[Mapping[str, Any]], Any]


def _compile_expression(text: str, vocabulary: Mapping[str, ValueType] = VOCABULARY) -> Evaluate:
    return compile_expression(text, vocabulary).evaluate if text else lambda _: True


@attrs.frozen(eq=False)
class CompiledAction:
    """One compiled action."""

    action: MixerAction
    adapter: Adapter
    handle: Any
    """A ``Handler``, or an ``AsyncHandler`` if the adapter waits."""
    values: tuple[tuple[str, Evaluate], ...]
    charges: tuple[tuple[int, Evaluate], ...]

    def instance(self, attributes: RequestAttributes, now: float) -> Instance | None:
        """The instance for a request. None if the request uses nothing of the quota, or is itself a call of an adapter."""
        if (
            self.action.remote is not None
            and attributes.exchange.connection.destination_port in attributes.rules.adapter_ports
        ):
            return None
        amount = sum(amount for amount, when in self.charges if _evaluate_condition(when, attributes))
        if self.adapter.counts and not amount:
            return None
        return Instance(
            attributes.exchange, {name: evaluate(attributes) for name, evaluate in self.values}, amount, now
        )


def _evaluate_condition(when: Evaluate, attributes: RequestAttributes) -> bool:
    try:
        return bool(when(attributes))
    except EvaluationError:
        return False


@attrs.frozen(eq=False)
class Rule:
    """One compiled rule."""

    rule: MixerRule
    match: Evaluate
    actions: tuple[CompiledAction, ...]
    request: tuple[tuple[MixerHeader, tuple[Evaluate, ...]], ...]
    response: tuple[tuple[MixerHeader, tuple[Evaluate, ...]], ...]


def make_mixer_filter(specification: MixerRules, context: FilterContext) -> MixerFilter | AsyncMixerFilter:
    """Create the filter for the rules of a workload. It waits only if an adapter waits."""
    mixer = MixerFilter(specification, context)
    return AsyncMixerFilter(mixer) if mixer.waits else mixer


class MixerFilter:
    """The head filter, which does not wait."""

    __slots__ = ("_edits_responses", "_now", "_rules", "_specification", "waits")

    def __init__(self, specification: MixerRules, context: FilterContext) -> None:
        self._specification = specification
        self._now = context.wall_clock
        self._rules = tuple(_compile_rule(rule, context) for rule in specification.rules)
        self._edits_responses = any(rule.response for rule in self._rules)
        self.waits = any(each.adapter.waits for rule in self._rules for each in rule.actions)

    def request(self, exchange: Exchange) -> Reply | None:
        matched = self.match_rules(exchange, None)
        refusals: list[tuple[CompiledAction, Refusal]] = []
        try:
            for each, instance in matched.calls(refusals):
                if (refusal := each.handle(instance)) is not None:
                    refusals.append((each, refusal))
        except EvaluationError as error:
            return _evaluation_failure(error, matched)
        return matched.apply(refusals)

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """The same as ``request``, with a recorder. It uses nothing of any quota and calls no external adapter."""
        matched = self.match_rules(exchange, record)
        try:
            checks = tuple(matched.instances(counts=False))
            for each, _ in checks:
                if each.action.remote is not None:
                    reason = (
                        f"{each.action.handler} at {each.action.remote.host} decides; `meshd explain` does not call it"
                    )
                    record(filter_step("mixer", reason, is_uncertain=True))
                elif each.adapter.waits:
                    reason = f"{each.action.handler} decides with a list that `meshd explain` does not load"
                    record(filter_step("mixer", reason, is_uncertain=True))
            decided = ((each, each.handle(instance)) for each, instance in checks if not each.adapter.waits)
            refusals = [(each, refusal) for each, refusal in decided if refusal is not None]
            for each, instance in matched.instances(counts=True) if not refusals else ():
                reason = describe_quota_usage(each.action, instance)
                record(filter_step("mixer", reason))
            return matched.apply(refusals)
        except EvaluationError as error:
            return _evaluation_failure(error, matched)

    def match_rules(self, exchange: Exchange, record: Recorder | None) -> MatchedRules:
        """Find the rules that match a request."""
        if self._edits_responses:
            exchange.set_state(ReadsResponse())
        attributes = RequestAttributes(exchange, self._specification, self._now)
        return MatchedRules(
            attributes, tuple(rule for rule in self._rules if _matches(rule, attributes, record)), self._now()
        )

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        self.edit_response(exchange, response.headers)

    def edit_response(self, exchange: Exchange, headers: Headers) -> None:
        """Apply the header changes of the rules to a response."""
        if not self._edits_responses:
            return
        attributes = RequestAttributes(exchange, self._specification, self._now)
        for rule in self._rules:
            if rule.response and _matches(rule, attributes, None):
                _edit(headers, rule.response, attributes)


class AsyncMixerFilter:
    """The filter for rules with an adapter that waits."""

    __slots__ = ("_mixer", "explain")

    def __init__(self, mixer: MixerFilter) -> None:
        self._mixer = mixer
        self.explain = mixer.explain

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        reply = await self._decide(self._mixer.match_rules(exchange, None))
        if reply is None:
            response = await next(exchange)
            self._mixer.edit_response(exchange, response.head.headers)
            return response
        headers = Headers.of(reply.headers)
        self._mixer.edit_response(exchange, headers)
        reply.headers = tuple(headers.items())
        return reply

    async def _decide(self, matched: MatchedRules) -> Reply | None:
        refusals: list[tuple[CompiledAction, Refusal]] = []
        try:
            for each, instance in matched.calls(refusals):
                refusal = await each.handle(instance) if each.adapter.waits else each.handle(instance)
                if refusal is not None:
                    refusals.append((each, refusal))
        except EvaluationError as error:
            return _evaluation_failure(error, matched)
        return matched.apply(refusals)


@attrs.frozen(eq=False)
class MatchedRules:
    """A request with the rules that match it."""

    attributes: RequestAttributes
    rules: tuple[Rule, ...]
    now: float

    def calls(self, refusals: Sequence[object]) -> Iterator[tuple[CompiledAction, Instance]]:
        """All checks, and then the quotas until one refusal is in ``refusals``, which the caller fills."""
        yield from self.instances(counts=False)
        quotas = self.instances(counts=True)
        while not refusals and (quota := next(quotas, None)) is not None:
            yield quota

    def instances(self, *, counts: bool) -> Iterator[tuple[CompiledAction, Instance]]:
        """The quotas or the checks, with their instances."""
        for rule in self.rules:
            for each in rule.actions:
                if each.adapter.counts is counts:
                    instance = each.instance(self.attributes, self.now)
                    if instance is not None:
                        yield each, instance

    def apply(self, refusals: Sequence[tuple[CompiledAction, Refusal]]) -> Reply | None:
        """Refuse the request, or change its headers."""
        if refusals:
            return _refusal(refusals)
        exchange = self.attributes.exchange
        for rule in self.rules:
            _edit(exchange.request.headers, rule.request, self.attributes)
            exchange.reroute = exchange.reroute or bool(rule.request)
        return None


def _evaluation_failure(error: EvaluationError, matched: MatchedRules) -> Reply | None:
    if matched.attributes.rules.fail_open:
        return None
    return Reply(
        503,
        b"UNAVAILABLE",
        detail="mixer_unavailable",
        reason=f"a Mixer policy failed: {error}: correct the rule, or set policyCheckFailOpen",
    )


def _matches(rule: Rule, attributes: RequestAttributes, record: Recorder | None) -> bool:
    reason = "the match condition is true"
    try:
        matched = bool(rule.match(attributes))
        reason = reason if matched else "the match condition is false"
    except EvaluationError as error:
        matched, reason = False, str(error)
    if record is not None:
        record(Step("filter", -1, matched, reason, rule.rule.resource, "mixer"))
    return matched


def _refusal(refusals: Sequence[tuple[CompiledAction, Refusal]]) -> Reply:
    """The reply with the code of the first refusal and the messages of all."""
    code = Code(refusals[0][1].code)
    messages = ", ".join(
        refusal.message if each.adapter.counts else f"{each.action.handler}:{refusal.message}"
        for each, refusal in refusals
    )
    text = f"{code.name}:{messages}"
    reply = refusals[0][1].reply
    if reply is not None:
        status = reply.status or HTTP_STATUS[code]
        return attrs.evolve(reply, status=status, detail="mixer_direct_response", reason=text, grpc_status=code)
    return Reply(
        HTTP_STATUS[code], text.encode("utf-8", "replace"), detail="mixer_denied", reason=text, grpc_status=code
    )


def _edit(
    headers: Headers, operations: tuple[tuple[MixerHeader, tuple[Evaluate, ...]], ...], attributes: RequestAttributes
) -> None:
    for operation, expressions in operations:
        name = operation.name.lower().encode("latin-1", "replace")
        if operation.operation != "APPEND":
            headers.remove(name)
        for evaluate in expressions if operation.operation != "REMOVE" else ():
            try:
                value = to_text(evaluate(attributes)).encode("utf-8", "surrogateescape")
            except EvaluationError:
                continue
            if b"\r" in value or b"\n" in value or b"\0" in value:
                continue
            if headers is not attributes.exchange.request.headers or not edit_request_line(
                attributes.exchange.request, name, value
            ):
                headers.add(name, value)


def _compile_rule(rule: MixerRule, context: FilterContext) -> Rule:
    vocabulary = vocabulary_of(rule)
    try:
        match = _compile_expression(rule.match)
        actions = tuple(_compile_action(rule, action, context) for action in rule.actions)
        request, response = (
            tuple((each, tuple(_compile_expression(text, vocabulary) for text in each.values)) for each in operations)
            for operations in (rule.request, rule.response)
        )
        return Rule(rule, match, actions, request, response)
    except ConfigError as error:
        raise ConfigError(error.message, origin=rule.resource) from error


def _compile_action(rule: MixerRule, action: MixerAction, context: FilterContext) -> CompiledAction:
    adapter = ADAPTERS[action.adapter]
    return CompiledAction(
        action,
        adapter,
        adapter.make(action, AdapterContext(rule.resource, context)),
        tuple((name, _compile_expression(text)) for name, text in action.values),
        tuple((charge.amount, _compile_expression(charge.when)) for charge in action.charges),
    )
