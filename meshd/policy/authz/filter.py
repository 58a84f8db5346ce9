"""The authorization filter: it applies Istio's AuthorizationPolicy to requests and connections. Pure.

A request is denied if a DENY rule matches it. If any ALLOW policy selects the workload, one of its rules must match.
The rules are compiled once (``policy/authz/rules.py``) and found by their values
(``policy/authz/index.py``), so the check takes about a microsecond for any number of rules. The reason
with the failed field is computed only for denied requests. Policies that deny nothing
(``policy/authz/dry_run.py``) cost time only if there are any.

For TCP connections, an ALLOW rule with an HTTP field is dropped, because it can never match. A DENY rule only loses
this field, so it denies more connections.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import attrs

from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.policy.authz.attributes import Subject
from meshd.policy.authz.index import find_first
from meshd.policy.authz.rules import Rule, compile_rules, method_override_values
from meshd.policy.context import REFUSED, DefaultLog, log_nothing
from meshd.protocol.snapshot.filters import Authorization
from meshd.protocol.snapshot.matches import Recorder, Step
from meshd.request.exchange import ConnectionInfo, Denial, Exchange, Reply
from meshd.telemetry.metrics.prometheus import Registry
from meshd.text import first_names

if TYPE_CHECKING:
    from meshd.policy.authz.dry_run import DryRunAuthorization

DENIED_BODY: Final = b"RBAC: access denied"
_MAX_RULES_SHOWN: Final = 3
"""The maximum number of rules whose failed fields appear in a reason."""
_MAX_POLICIES_SHOWN: Final = 3
"""The maximum number of policies without usable rules in a reason."""

LABELS: Final = ("authz_enforce_result", "authz_dry_run_action", "authz_dry_run_result")
"""The labels on Istio's Prometheus page for the counters of Envoy's RBAC filter."""


class _Rules:
    """Both lists of rules, the decision, and counters for both results."""

    __slots__ = (
        "_allow",
        "_allowed",
        "_denied",
        "_deny",
        "_find_allow",
        "_find_deny",
        "_find_literal_allow",
        "_has_allow_policies",
        "_invalid",
        "_reasons",
        "_unmatchable",
        "dry_run",
    )

    def __init__(self, specification: Authorization, registry: Registry | None, *, http: bool) -> None:
        allow = specification.allow or ()
        self._deny = compile_rules(specification.deny, http=http, denies=True)
        self._allow = compile_rules(allow, http=http, denies=False)
        self._find_deny = find_first([rule.entry for rule in self._deny]) if self._deny else None
        self._find_allow = find_first([rule.entry for rule in self._allow])
        self._has_allow_policies = specification.allow is not None
        self._find_literal_allow: Callable[[Subject], Rule | None] | None = None
        usable = {rule.policy for rule in self._allow}
        self._unmatchable = tuple(policy.name for policy in allow if policy.name not in usable)
        self._invalid = tuple(policy.name for policy in (*specification.deny, *allow) if policy.stands_in)
        self._reasons = {policy.name: policy.reason for policy in specification.deny if policy.reason}
        registry = registry or Registry()
        decisions = registry.counter(
            f"envoy_{'http' if http else 'tcp'}_rbac",
            "Decisions of AuthorizationPolicies, including those in dry run.",
            LABELS,
        )
        self._allowed, self._denied = decisions.labels("allowed", "", ""), decisions.labels("denied", "", "")
        self.dry_run: DryRunAuthorization | None = None
        if specification.watched:
            # Only few proxies have such policies.
            from meshd.policy.authz.dry_run import DryRunAuthorization

            self.dry_run = DryRunAuthorization(specification.watched, decisions, registry, http=http)

    def decide(self, subject: Subject) -> Rule | str | None:
        """Decide about a request or a connection.

        Returns:
            A text if it is allowed: the name of the ALLOW rule that matched, or "" if there are no ALLOW policies.
            A rule if it is denied: the DENY rule that matched. None if no ALLOW rule matched.
        """
        if self._find_deny is not None:
            rule = self._find_deny(subject)
            if rule is not None:
                self._denied.value += 1
                return rule
        rule_name = ""
        if self._has_allow_policies:
            found = self._find_allow(subject)
            if found is None:
                self._denied.value += 1
                return None
            rule_name = found.name
        self._allowed.value += 1
        return rule_name

    def allows(self, subject: Subject) -> bool:
        """The result of ``decide``, without counting it."""
        if self._find_deny is not None and self._find_deny(subject) is not None:
            return False
        return not self._has_allow_policies or self._find_allow(subject) is not None

    def spelling_note(self, rule: Rule | None, subject: Subject) -> str:
        """That of the DENY rule, or else of the first ALLOW rule that has one."""
        if rule is None:
            rule = self._literal_allow(subject)
        elif rule.policy in self._reasons:
            return ""
        return "" if rule is None else rule.spelling_note(subject)

    def _literal_allow(self, subject: Subject) -> Rule | None:
        """The first ALLOW rule that matches if it compares paths literally. The first denial compiles these forms."""
        if self._find_literal_allow is None:
            forms = [(rule, rule.literal()) for rule in self._allow if rule.literal is not None]
            self._find_literal_allow = find_first([(rule, literal.test, literal.keys) for rule, literal in forms])
        return self._find_literal_allow(subject)

    def reason(self, rule: Rule | None, subject: Subject, spelling_note: str = "") -> str:
        """One sentence with the policy, the rule and the field."""
        if rule is not None and rule.policy in self._reasons:
            return self._reasons[rule.policy]
        reason = self._describe(rule, subject) + spelling_note
        invalid = [name for name in self._invalid[:_MAX_POLICIES_SHOWN] if name in reason]
        return (
            f"{reason}; because of errors in {' and '.join(invalid)}, more requests are denied than configured"
            if invalid
            else reason
        )

    def _describe(self, rule: Rule | None, subject: Subject) -> str:
        if rule is not None:
            overrides = b", ".join(method_override_values(subject.request)).decode("ascii", "replace")
            note = f" (a header overrides the method with {overrides})" if overrides else ""
            return f"denied by {rule.policy} rule {rule.index}: it matches {rule.explain_match()}{note}"
        without_rules = self._without_rules()
        if not self._allow:
            return f"{without_rules or 'no ALLOW policy has a rule that can match'}, so all requests are denied"
        mismatches = [
            f"{rule.policy} rule {rule.index}: {rule.explain_mismatch(subject)}"
            for rule in self._allow[:_MAX_RULES_SHOWN]
        ]
        more = len(self._allow) - _MAX_RULES_SHOWN
        if more > 0:
            mismatches.append(f"and {more} more")
        return f"no ALLOW rule matches: {'; '.join([*mismatches, without_rules] if without_rules else mismatches)}"

    def _without_rules(self) -> str:
        """The ALLOW policies that can never match; "" if there are none."""
        if not self._unmatchable:
            return ""
        names = first_names(self._unmatchable, _MAX_POLICIES_SHOWN)
        return f"{names} {'has' if len(self._unmatchable) == 1 else 'have'} no rule that can match"

    def explain(self, subject: Subject, record: Recorder) -> None:
        """Report every evaluated rule to a recorder, first those of policies that deny nothing."""
        if self.dry_run is not None:
            self.dry_run.explain(subject, record)
        for index, rule in enumerate((*self._deny, *self._allow)):
            denies = index < len(self._deny)
            mismatch = rule.explain_mismatch(subject)
            reason = (
                mismatch or self._reasons.get(rule.policy) or f"{'DENY' if denies else 'ALLOW'}: {rule.explain_match()}"
            )
            record(Step("authorization", rule.index, not mismatch, reason, rule.policy))
            if not mismatch:
                return
        if self._has_allow_policies:
            for name in self._unmatchable:
                record(
                    Step(
                        "authorization",
                        -1,
                        matched=False,
                        because="the policy has no rule that can match",
                        resource=name,
                    )
                )
            record(
                Step(
                    "authorization",
                    -1,
                    matched=False,
                    because="there are ALLOW policies, but none of their rules matches",
                )
            )


def _detail(rule: Rule | None) -> str:
    return f"rbac_access_denied_matched_policy[{rule.name if rule is not None else 'none'}]"


class RequestAuthorization:
    """The head filter.

    Raises (when created):
        ConfigError: a rule is invalid.
    """

    __slots__ = ("_challenges", "_log_default", "_rules")
    decides_only = True
    """``response`` does nothing, so the filter chain does not need to call it (``proxy/compiler.py``)."""

    def __init__(
        self, specification: Authorization, registry: Registry | None = None, log_default: DefaultLog = log_nothing
    ) -> None:
        """``registry``: for the counters of decisions."""
        self._log_default = log_default
        self._rules = _Rules(specification, registry, http=True)
        self._challenges = {each.name: each.challenge.encode() for each in specification.deny if each.challenge}

    def request(self, exchange: Exchange) -> Reply | None:
        rules = self._rules
        decision = rules.decide(exchange)
        if rules.dry_run is not None:
            exchange.note(rules.dry_run.evaluate(exchange, denied=isinstance(decision, Rule)))
        if type(decision) is str:
            exchange.allowed_by = decision
            return None
        rule = decision if isinstance(decision, Rule) else None
        if note := rules.spelling_note(rule, exchange):
            self._log_default(REFUSED, note.removeprefix("; "), exchange.connection.peer)
        reply = Reply(403, body=DENIED_BODY, detail=_detail(rule), reason=rules.reason(rule, exchange, note))
        if rule is not None and rule.policy in self._challenges:
            reply.status, reply.headers = 401, ((b"www-authenticate", self._challenges[rule.policy]),)
        return reply

    def review(self, exchange: Exchange) -> Reply | None:
        """Decide again about a running request. Only a denial is counted."""
        return None if self._rules.allows(exchange) else self.request(exchange)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Decide, and report to a recorder why each rule matched or not."""
        self._rules.explain(exchange, record)
        return self.request(exchange)


@attrs.frozen
class ConnectionSubject:
    """A connection without a request."""

    connection: ConnectionInfo
    request: RequestHead = RequestHead(b"", b"")
    remote_host: str = ""


class ConnectionAuthorization:
    """The filter for TCP connections.

    Raises (when created):
        ConfigError: a rule is invalid.
    """

    __slots__ = ("_rules",)

    def __init__(self, specification: Authorization, registry: Registry | None = None) -> None:
        """``registry``: for the counters of decisions."""
        self._rules = _Rules(specification, registry, http=False)

    def accept(self, connection: ConnectionInfo) -> Denial | None:
        subject = ConnectionSubject(connection)
        decision = self._rules.decide(subject)
        if self._rules.dry_run is not None:
            self._rules.dry_run.evaluate(subject, denied=isinstance(decision, Rule))
        if type(decision) is str:
            return None
        rule = decision if isinstance(decision, Rule) else None
        return Denial(_detail(rule), self._rules.reason(rule, subject))

    def note(self, exchange: Exchange) -> None:
        """Add the results of policies in dry run to the log entry of the connection."""
        if self._rules.dry_run is not None:
            exchange.note(
                self._rules.dry_run.evaluate(ConnectionSubject(exchange.connection), denied=False, already_counted=True)
            )

    def explain(self, connection: ConnectionInfo, record: Recorder) -> Denial | None:
        """Decide, and report to a recorder why each rule matched or not."""
        self._rules.explain(ConnectionSubject(connection), record)
        return self.accept(connection)
