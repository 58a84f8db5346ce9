"""The filter for the rules of Istio 1.4: it applies checks, then quotas, then header edits.

If the condition of a rule cannot be evaluated for a request, the rule does not match, as in Istio. If a rule matches,
but its instance cannot be created, the request is refused with 503. Istio's proxies also do this if Mixer does not
respond.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.errors import ConfigError
from meshd.exchange import Exchange, Next, Reply, Response
from meshd.net.grpc.wire import Code
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.policy.context import FilterContext
from meshd.policy.ext_authz.result import AuthorizerHeaderEdit, HeaderAppendMode, Verdict, edit_request
from meshd.policy.mixer.abc import Adapter, AdapterContext, Instance, Refusal, describe_quota_usage
from meshd.policy.mixer.adapters import ADAPTERS
from meshd.policy.mixer.attributes import RequestAttributes, vocabulary_of
from meshd.policy.mixer.language.compiler import compile_expression
from meshd.policy.mixer.language.values import VOCABULARY, EvaluationError, ValueType, to_text
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.protocol.snapshot.mixer_rules import MixerAction, MixerHeader, MixerRule, MixerRules

# Changes of the request line by Mixer rules, which treat ``:path``, ``:authority`` and similar names as headers.

LINE = frozenset((b":path", b":authority", b":method", b"host"))


def edit_line(head: RequestHead, name: bytes, value: bytes) -> bool:
    """Set a part of the request line; an invalid value changes nothing. Return False if the name is a real header."""
    if name not in LINE:
        return name.startswith(b":")
    try:
        edit_request(head, Verdict(request=(AuthorizerHeaderEdit(name, value, HeaderAppendMode.SET),)))
    except ValueError:
        # A header with a line break is also ignored.
        return True
    return True


# The filter for Mixer rules of Istio 1.4: first the checks, then the quotas, then the header changes.

HTTP_STATUS: Final = (200, 408, 500, 400, 504, 404, 409, 403, 429, 412, 409, 400, 501, 500, 503, 500, 401)
"""The HTTP status of each gRPC code. Source: ``mixer/pkg/status``."""

Evaluate = Callable[[Mapping[str, Any]], Any]


def _always(_: Mapping[str, Any]) -> bool:
    return True


def _compiled(text: str, vocabulary: Mapping[str, ValueType] = VOCABULARY) -> Evaluate:
    return compile_expression(text, vocabulary).evaluate if text else _always


@attrs.frozen(eq=False)
class CompiledAction:
    """One compiled action."""

    action: MixerAction
    adapter: Adapter
    ask: Any
    """An ``Ask``, or an ``AskAndWait`` if the adapter waits."""
    values: tuple[tuple[str, Evaluate], ...]
    charges: tuple[tuple[int, Evaluate], ...]

    def instance(self, facts: RequestAttributes, now: float) -> Instance | None:
        """The instance for a request. None if the request uses nothing of the quota, or is itself a call of an adapter."""
        if self.action.remote is not None and facts.exchange.connection.destination_port in facts.own.adapter_ports:
            return None
        amount = sum(amount for amount, when in self.charges if _holds(when, facts))
        if self.adapter.counts and not amount:
            return None
        return Instance(facts.exchange, {name: evaluate(facts) for name, evaluate in self.values}, amount, now)


def _holds(when: Evaluate, facts: RequestAttributes) -> bool:
    try:
        return bool(when(facts))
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
    mixing = MixerFilter(specification, context)
    return AsyncMixerFilter(mixing) if mixing.waits else mixing


class MixerFilter:
    """The head filter, which does not wait."""

    __slots__ = ("_now", "_rules", "_specification", "waits")

    def __init__(self, specification: MixerRules, context: FilterContext) -> None:
        self._specification = specification
        self._now = context.wall_clock
        self._rules = tuple(_rule(rule, context) for rule in specification.rules)
        self.waits = any(each.adapter.waits for rule in self._rules for each in rule.actions)

    def request(self, exchange: Exchange) -> Reply | None:
        case = self.open(exchange, None)
        try:
            refused = [(each, found) for each, instance in case.checks() if (found := each.ask(instance)) is not None]
            for each, instance in case.quotas() if not refused else ():
                found = each.ask(instance)
                if found is not None:
                    refused.append((each, found))
                    break
        except EvaluationError as error:
            return _unanswered(error, case)
        return case.close(refused)

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """The same as ``request``, with a recorder. It uses nothing of any quota and calls no external adapter."""
        case = self.open(exchange, record)
        try:
            checks = tuple(case.checks())
            for each, _ in checks:
                if each.action.remote is not None:
                    because = f"{each.action.handler} at {each.action.remote.host} decides; explanations do not call it"
                    record(Step("filter", -1, matched=True, because=because, name="mixer"))
            decided = ((each, each.ask(instance)) for each, instance in checks if not each.adapter.waits)
            refused = [(each, found) for each, found in decided if found is not None]
            for each, instance in case.quotas() if not refused else ():
                record(
                    Step("filter", -1, matched=True, because=describe_quota_usage(each.action, instance), name="mixer")
                )
            return case.close(refused)
        except EvaluationError as error:
            return _unanswered(error, case)

    def open(self, exchange: Exchange, record: Recorder | None) -> MatchedRules:
        """Find the rules that match a request."""
        facts = RequestAttributes(exchange, self._specification, self._now)
        return MatchedRules(facts, tuple(rule for rule in self._rules if _matches(rule, facts, record)), self._now())

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        self.edit(exchange, response.headers)

    def edit(self, exchange: Exchange, headers: Headers) -> None:
        """Apply the header changes of the rules to a response."""
        if not any(rule.response for rule in self._rules):
            return
        facts = RequestAttributes(exchange, self._specification, self._now)
        for rule in self._rules:
            if rule.response and _matches(rule, facts, None):
                _edit(headers, rule.response, facts)


class AsyncMixerFilter:
    """The filter for rules with an adapter that waits."""

    __slots__ = ("_mixing", "explain")

    def __init__(self, mixing: MixerFilter) -> None:
        self._mixing = mixing
        self.explain = mixing.explain

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        reply = await self._decide(self._mixing.open(exchange, None))
        if reply is None:
            response = await next(exchange)
            self._mixing.edit(exchange, response.head.headers)
            return response
        headers = Headers.of(reply.headers)
        self._mixing.edit(exchange, headers)
        reply.headers = tuple(headers.items())
        return reply

    async def _decide(self, case: MatchedRules) -> Reply | None:
        refused: list[tuple[CompiledAction, Refusal]] = []
        try:
            for each, instance in case.checks():
                found = await each.ask(instance) if each.adapter.waits else each.ask(instance)
                if found is not None:
                    refused.append((each, found))
            for each, instance in case.quotas() if not refused else ():
                found = await each.ask(instance) if each.adapter.waits else each.ask(instance)
                if found is not None:
                    refused.append((each, found))
                    break
        except EvaluationError as error:
            return _unanswered(error, case)
        return case.close(refused)


@attrs.frozen(eq=False)
class MatchedRules:
    """A request with the rules that match it."""

    facts: RequestAttributes
    rules: tuple[Rule, ...]
    now: float

    def checks(self) -> Iterator[tuple[CompiledAction, Instance]]:
        """The checks with their instances, which come first."""
        return self._asked(counts=False)

    def quotas(self) -> Iterator[tuple[CompiledAction, Instance]]:
        """The quotas with their instances, which come only if no check refuses the request."""
        return self._asked(counts=True)

    def _asked(self, *, counts: bool) -> Iterator[tuple[CompiledAction, Instance]]:
        for rule in self.rules:
            for each in rule.actions:
                if each.adapter.counts is counts:
                    instance = each.instance(self.facts, self.now)
                    if instance is not None:
                        yield each, instance

    def close(self, refused: Sequence[tuple[CompiledAction, Refusal]]) -> Reply | None:
        """Refuse the request, or change its headers."""
        if refused:
            return _refusal(refused)
        exchange = self.facts.exchange
        for rule in self.rules:
            _edit(exchange.request.headers, rule.request, self.facts)
            exchange.reroute = exchange.reroute or bool(rule.request)
        return None


def _unanswered(error: EvaluationError, case: MatchedRules) -> Reply | None:
    if case.facts.own.fail_open:
        return None
    return Reply(
        503,
        b"UNAVAILABLE",
        detail="mixer_unavailable",
        reason=f"a Mixer policy failed: {error}: correct the rule, or set policyCheckFailOpen",
    )


def _matches(rule: Rule, facts: RequestAttributes, record: Recorder | None) -> bool:
    because = "the match condition is true"
    try:
        matched = bool(rule.match(facts))
        because = because if matched else "the match condition is false"
    except EvaluationError as error:
        matched, because = False, str(error)
    if record is not None:
        record(Step("filter", -1, matched, because, rule.rule.resource, "mixer"))
    return matched


def _refusal(refused: Sequence[tuple[CompiledAction, Refusal]]) -> Reply:
    """The reply with the code of the first refusal and the messages of all."""
    code = Code(refused[0][1].code)
    said = ", ".join(
        refusal.message if asked.adapter.counts else f"{asked.action.handler}:{refusal.message}"
        for asked, refusal in refused
    )
    text = f"{code.name}:{said}"
    reply = refused[0][1].reply
    if reply is not None:
        status = reply.status or HTTP_STATUS[code]
        return attrs.evolve(reply, status=status, detail="mixer_direct_response", reason=text, grpc_status=code)
    return Reply(
        HTTP_STATUS[code], text.encode("utf-8", "replace"), detail="mixer_denied", reason=text, grpc_status=code
    )


def _edit(
    headers: Headers, operations: tuple[tuple[MixerHeader, tuple[Evaluate, ...]], ...], facts: RequestAttributes
) -> None:
    for operation, expressions in operations:
        name = operation.name.lower().encode("latin-1", "replace")
        if operation.operation != "APPEND":
            headers.remove(name)
        for evaluate in expressions if operation.operation != "REMOVE" else ():
            try:
                value = to_text(evaluate(facts)).encode("utf-8", "surrogateescape")
            except EvaluationError:
                continue
            if b"\r" in value or b"\n" in value or b"\0" in value:
                continue
            if headers is not facts.exchange.request.headers or not edit_line(facts.exchange.request, name, value):
                headers.add(name, value)


def _rule(rule: MixerRule, context: FilterContext) -> Rule:
    known = vocabulary_of(rule)
    try:
        return Rule(
            rule,
            _compiled(rule.match),
            tuple(_asked(rule, action, context) for action in rule.actions),
            tuple((each, tuple(_compiled(text, known) for text in each.values)) for each in rule.request),
            tuple((each, tuple(_compiled(text, known) for text in each.values)) for each in rule.response),
        )
    except ConfigError as error:
        raise ConfigError(error.message, origin=rule.resource) from error


def _asked(rule: MixerRule, action: MixerAction, context: FilterContext) -> CompiledAction:
    adapter = ADAPTERS[action.adapter]
    return CompiledAction(
        action,
        adapter,
        adapter.make(action, AdapterContext(rule.resource, context)),
        tuple((name, _compiled(text)) for name, text in action.values),
        tuple((charge.amount, _compiled(charge.when)) for charge in action.charges),
    )
