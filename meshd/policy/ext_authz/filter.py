"""The external authorization filter (Istio's action CUSTOM) for requests and for TCP connections.

The rules of the policies only select the requests for the external authorizer; all others continue without a call.
The normal authorization policies come after it and still apply. The authorizer of an EnvoyFilter or of a route
has no rules.

For a TCP connection, the proxy calls the authorizer when it has chosen the filter chain, before it forwards any byte.

Source: Istio's ``pilot/pkg/security/authz/builder``, Envoy's ``ext_authz``; flags, details and counters are Envoy's.
"""

from __future__ import annotations

from typing import Final, Protocol

import attrs

from meshd.errors import ResponseFlag
from meshd.net.http.headers import NameGroups, ResponseHead
from meshd.policy.authz.aliases import current_route, remember_url
from meshd.policy.authz.attributes import Subject
from meshd.policy.authz.filter import DENIED_BODY, ConnectionSubject
from meshd.policy.authz.index import find_first
from meshd.policy.authz.rules import Rule, compile_rules
from meshd.policy.context import HEADER_REMOVED, REFUSED, FilterContext, filter_step
from meshd.policy.ext_authz.headers import checked_headers, forged_pattern
from meshd.policy.ext_authz.result import Verdict, edit_headers, edit_request
from meshd.policy.metadata import compile_metadata_match
from meshd.protocol.snapshot.filters import CustomMatch, ExternalAuthorization, RouteAuthorization
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.protocol.snapshot.route import first_cluster
from meshd.request.exchange import (
    TOO_LARGE,
    ConnectionInfo,
    Denial,
    Exchange,
    Next,
    Reply,
    Response,
    SendSubrequest,
    Subrequest,
    SubrequestResult,
)
from meshd.telemetry.metrics.prometheus import Registry

ENVOY_NAME: Final = "envoy.filters.http.ext_authz"
FAILURE_ALLOWED: Final = b"x-envoy-auth-failure-mode-allowed"


@attrs.frozen
class _Hints:
    """The corrections in reasons, with the names of the fields in the resource that defines the authorizer."""

    body_limit: str
    failure: str


_PROVIDER_HINTS: Final = _Hints("maxRequestBytes", "check the authorizer, or set failOpen")
_PATCH_HINTS: Final = _Hints("max_request_bytes", "check the authorizer, or set failure_mode_allow")
_ROUTE_HINTS: Final = _Hints("forwardBody.maxSize", "check the authorizer")


class AuthorizerProtocol(Protocol):
    """The protocol of an external authorizer."""

    def make_request(self, exchange: Exchange, body: bytes, *, partial: bool | None) -> Subrequest:
        """Create the request to the authorizer.

        Args:
            exchange: The request of the client.
            body: The part of the body that the authorizer gets.
            partial: Whether this is not the whole body; None if the authorizer gets no body.
        """
        ...

    def verdict(self, exchange: Exchange, result: SubrequestResult) -> Verdict:
        """Convert the response of the authorizer.

        Raises:
            ValueError: the response contains invalid changes.
        """
        ...


def authorizer_protocol_for(specification: ExternalAuthorization, context: FilterContext) -> AuthorizerProtocol:
    """The protocol of a provider. Each protocol is loaded only if it is used."""
    if specification.grpc:
        from meshd.policy.ext_authz.grpc import GrpcAuthorizer

        return GrpcAuthorizer(specification, context.wall_clock)
    from meshd.policy.ext_authz.http import HttpAuthorizer

    return HttpAuthorizer(specification)


class ExternalAuthorizer:
    """Calls the external authorizer and applies its decision.

    Raises (when created):
        ConfigError: a rule, or a header for the authorizer, is invalid.
    """

    __slots__ = (
        "_checked",
        "_counters",
        "_enabled",
        "_forged",
        "_hints",
        "_log_default",
        "_protocol",
        "_rules",
        "_specification",
    )

    def __init__(
        self, specification: ExternalAuthorization, context: FilterContext, hints: _Hints | None = None
    ) -> None:
        self._specification = specification
        self._hints = hints or (_PATCH_HINTS if specification.resource else _PROVIDER_HINTS)
        self._rules = CustomRules(specification, http=True)
        self._protocol = authorizer_protocol_for(specification, context)
        self._counters = Counters(context.registry)
        self._enabled = None if specification.only_if is None else compile_metadata_match(specification.only_if)
        self._log_default = context.log_default
        self._forged = NameGroups(forged_pattern(specification).encode())
        self._checked = tuple(name.encode() for name in checked_headers(specification))

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        specification = self._specification
        if exchange.connection.destination_port in specification.own_ports and not specification.resource:
            return await next(exchange)
        self._remove_forged_headers(exchange)
        matches = exchange.get_state(_EarlyMatches)
        rule = matches[specification] if matches and specification in matches else self._rules.match(exchange)
        selected = rule is not None or (specification.resource and (self._enabled is None or self._enabled(exchange)))
        if not selected or (exchange.route is None and not specification.unrouted):
            self._remove_checked_headers(exchange)
            return await next(exchange)
        if specification.problem and rule is not None:
            return deny_without_provider(specification, rule)
        result = await self._check(exchange)
        if result is None:
            return attrs.evolve(
                TOO_LARGE,
                reason=f"the request body is larger than the {specification.max_body_size} bytes that the external"
                f" authorizer {specification.provider} checks: send less, or raise {self._hints.body_limit}",
            )
        self._remove_checked_headers(exchange)
        outcome = self._apply(exchange, result, self._rules.reason_prefix(rule))
        if isinstance(outcome, Reply):
            if rule is not None and (note := rule.spelling_note(exchange)):
                outcome.reason += note
                self._log_default(REFUSED, note.removeprefix("; "), exchange.connection.peer)
            return outcome
        response = await next(exchange)
        edit_headers(response.head.headers, outcome.response)
        return response

    def _remove_forged_headers(self, exchange: Exchange) -> None:
        headers = exchange.request.headers
        if not headers.has_any(self._forged):
            return
        headers.cut(self._forged)
        if not self._specification.resource:
            reason = (
                f"only the authorizer {self._specification.provider} may set its headersToUpstreamOnAllow: "
                "if clients need one of them, take it off that list"
            )
            self._log_default(HEADER_REMOVED, reason, exchange.connection.peer)
        if self._specification.reroute:
            # A forged header may have selected the route.
            exchange.reroute = True
            current_route(exchange)

    def _remove_checked_headers(self, exchange: Exchange) -> None:
        for name in self._checked:
            exchange.request.headers.remove(name)

    def selects(self, exchange: Exchange) -> bool:
        """Whether a rule of the CUSTOM policies matches a request."""
        return self._rules.match(exchange) is not None

    async def _check(self, exchange: Exchange) -> SubrequestResult | None:
        """Call the authorizer. None if the body is too large for it."""
        specification, max_size = self._specification, self._specification.max_body_size
        held: bytes | None = b""
        if max_size and exchange.request.length != 0 and not exchange.request.upgrade:
            held = await exchange.hold_body(max_size, part=specification.partial_body)
        if held is None:
            return None
        if not held:
            return await exchange.send_subrequest(self._protocol.make_request(exchange, b"", partial=None))
        is_partial = len(held) > max_size
        # A part of the body is a copy, and a gRPC message is another one.
        copies = int(is_partial) + int(specification.grpc)
        size = copies * min(len(held), max_size)
        exchange.reserve_memory(size)
        try:
            subrequest = self._protocol.make_request(exchange, held[:max_size], partial=is_partial)
            return await exchange.send_subrequest(subrequest)
        finally:
            exchange.release_memory(size)

    def _apply(self, exchange: Exchange, result: SubrequestResult, authorizer: str) -> Reply | Verdict:
        """Apply a response: return the reply for a denied request, or the verdict after changing the allowed request."""
        specification = self._specification
        try:
            verdict = self._protocol.verdict(exchange, result)
            _tag_span(exchange, verdict, grpc=specification.grpc)
            if verdict.metadata:
                exchange.note({ENVOY_NAME: verdict.metadata})
            if verdict.reply is None and not verdict.failure:
                remember_url(exchange)
                edit_request(exchange.request, verdict)
        except ValueError as error:
            self._counters.count("invalid", exchange)
            return _refusal(
                Reply(500),
                "ext_authz_invalid",
                f"{authorizer} sent an invalid response: {error}: correct the authorizer",
            )
        if verdict.failure:
            self._counters.count("error", exchange)
            if specification.fail_open:
                self._counters.count("failure_mode_allowed", exchange)
                if specification.mark_failures:
                    exchange.request.headers.set(FAILURE_ALLOWED, b"true")
                return Verdict()
            reply = verdict.reply or Reply(0)
            reply.status = reply.status or specification.error_status
            return _refusal(reply, "ext_authz_error", f"{authorizer} failed: {verdict.failure}: {self._hints.failure}")
        if verdict.reply is not None:
            self._counters.count("denied", exchange)
            return _refusal(
                verdict.reply, "ext_authz_denied", f"{authorizer} denied the request ({verdict.reply.status})"
            )
        self._counters.count("ok", exchange)
        if specification.reroute and verdict.changes_request:
            exchange.reroute = True
        return verdict

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Report to a recorder which rule would call which authorizer, without a call."""
        specification = self._specification
        if not specification.resource:
            self._remove_forged_headers(exchange)
            reply = self._rules.explain(exchange, record)
            self._remove_checked_headers(exchange)
            return reply
        reason = _describe_call(specification)
        if specification.only_if is not None:
            reason = f"if the metadata {':'.join(specification.only_if.path)} matches: {reason}"
        record(filter_step("external-authorization", reason, specification.resource, is_uncertain=True))
        return None


def make_route_authorizer(specification: RouteAuthorization, context: FilterContext) -> ExternalAuthorizer:
    """Create the filter for ExternalAuth of the Gateway API."""
    return ExternalAuthorizer(specification.authorization, context, _ROUTE_HINTS)


class _EarlyMatches(dict[ExternalAuthorization, Rule | None]):
    """The state of a request: the results of ``CustomMatcher``."""

    __slots__ = ()


class CustomMatcher:
    """The head filter that evaluates the rules for a later ``ExternalAuthorizer``."""

    decides_only = True

    def __init__(self, specification: CustomMatch) -> None:
        self._authorization = specification.authorization
        self._rules = CustomRules(specification.authorization, http=True)

    def request(self, exchange: Exchange) -> None:
        matches = exchange.get_state(_EarlyMatches) or _EarlyMatches()
        matches[self._authorization] = self._rules.match(exchange)
        exchange.set_state(matches)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass


class CustomRules:
    """The rules that select requests for the authorizer."""

    __slots__ = ("_find", "_rules", "_specification")

    def __init__(self, specification: ExternalAuthorization, *, http: bool) -> None:
        self._specification = specification
        # The rules are compiled as for DENY, so that another form of the same request does not bypass the authorizer.
        self._rules = compile_rules(specification.policies, http=http, denies=True)
        self._find = find_first([rule.entry for rule in self._rules])

    def match(self, subject: Subject) -> Rule | None:
        """The first rule that selects a request."""
        if subject.connection.destination_port in self._specification.own_ports:
            return None
        return self._find(subject)

    def reason_prefix(self, rule: Rule | None) -> str:
        """The beginning of a reason."""
        cause = self._specification.resource if rule is None else f"{rule.policy} rule {rule.index}"
        return f"external authorizer {self._specification.provider} (called because of {cause})"

    def explain(self, subject: Subject, record: Recorder) -> Reply | None:
        specification = self._specification
        if subject.connection.destination_port in specification.own_ports:
            reason = "CUSTOM: this workload is the provider itself, so its own requests are not checked"
            record(Step("authorization", -1, matched=False, because=reason))
            return None
        for rule in self._rules:
            mismatch = rule.explain_mismatch(subject)
            reason = mismatch or f"CUSTOM: {rule.explain_match()}"
            record(Step("authorization", rule.index, not mismatch, reason, rule.policy))
            if mismatch:
                continue
            if specification.problem:
                return deny_without_provider(specification, rule)
            call = _describe_call(specification)
            record(Step("provider", -1, matched=True, because=call, name=specification.provider, is_uncertain=True))
            return None
        return None


def _tag_span(exchange: Exchange, verdict: Verdict, *, grpc: bool) -> None:
    if exchange.trace is not None and not (grpc and verdict.failure):
        is_allowed = verdict.reply is None and not verdict.failure
        exchange.trace.tag_call({"ext_authz_status": "ext_authz_ok" if is_allowed else "ext_authz_unauthorized"})


def _describe_call(specification: ExternalAuthorization) -> str:
    protocol = "gRPC" if specification.grpc else "HTTP"
    otherwise = "the request is allowed" if specification.fail_open else str(specification.error_status)
    return f"called over {protocol} at {specification.cluster}; without a response after {specification.timeout:g} s: {otherwise}"


def _refusal(reply: Reply, detail: str, reason: str) -> Reply:
    reply.flags, reply.detail, reply.reason = (ResponseFlag.UNAUTHORIZED_EXTERNAL,), detail, reason
    return reply


def deny_without_provider(specification: ExternalAuthorization, rule: Rule) -> Reply:
    """The reply if a rule matches, but the proxy cannot call the authorizer."""
    name = f"istio-ext-authz-{specification.provider}-{rule.name}-deny-due-to-bad-CUSTOM-action"
    return Reply(
        403,
        DENIED_BODY,
        detail=f"rbac_access_denied_matched_policy[{name}]",
        reason=f"denied by {rule.policy} rule {rule.index}, because its provider cannot be called: {specification.problem}",
    )


class Counters:
    """Envoy's counters, by the cluster of the request."""

    def __init__(self, registry: Registry) -> None:
        self._families = {
            outcome: registry.counter(f"envoy_cluster_ext_authz_{outcome}", text, ("cluster_name",))
            for outcome, text in (
                ("ok", "Requests that an external authorizer allowed."),
                ("denied", "Requests that an external authorizer denied."),
                ("error", "Requests for which an external authorizer failed."),
                ("failure_mode_allowed", "Requests that were allowed because an external authorizer failed."),
                ("invalid", "Requests refused because the response of an external authorizer was invalid."),
            )
        }

    def count(self, outcome: str, exchange: Exchange) -> None:
        """Count a request with this outcome."""
        self._families[outcome].labels(first_cluster(exchange.route)).inc()


# External authorization of TCP connections.


class ConnectionAuthorizer:
    """The filter that calls the authorizer for connections. It waits.

    Raises (when created):
        ConfigError: a rule is invalid.
    """

    __slots__ = ("_clock", "_rules", "_specification")

    def __init__(self, specification: ExternalAuthorization, context: FilterContext) -> None:
        self._rules = CustomRules(specification, http=False)
        self._specification = specification
        self._clock = context.wall_clock

    async def __call__(self, connection: ConnectionInfo, send_subrequest: SendSubrequest) -> Denial | None:
        rule = self._rules.match(ConnectionSubject(connection))
        if rule is None:
            return None
        specification = self._specification
        if specification.problem:
            reply = deny_without_provider(specification, rule)
            return Denial(reply.detail, reply.reason)
        # Most proxies with such rules have no connection that matches them.
        from meshd.policy.ext_authz.grpc import GrpcAuthorizer

        protocol = GrpcAuthorizer(specification, self._clock)
        authorizer = self._rules.reason_prefix(rule)
        try:
            verdict = protocol.verdict(None, await send_subrequest(protocol.make_connection_request(connection)))
        except ValueError as error:
            return Denial(
                "ext_authz_invalid", f"{authorizer} sent an invalid response: {error}: correct the authorizer"
            )
        if verdict.failure:
            reason = f"{authorizer} failed: {verdict.failure}: check the authorizer, or set failOpen"
            return None if specification.fail_open else Denial("ext_authz_error", reason)
        return None if verdict.reply is None else Denial("ext_authz_denied", f"{authorizer} denied the connection")

    def explain(self, connection: ConnectionInfo, record: Recorder) -> Denial | None:
        reply = self._rules.explain(ConnectionSubject(connection), record)
        return None if reply is None else Denial(reply.detail, reply.reason)
