"""Authorization policies that only report: the action AUDIT, and ALLOW or DENY in dry run. Pure.

The results of these policies are counted and added to the access log. The counters and log fields have the names of
Envoy's RBAC filter with Istio's configuration (shadow rules, and rules with the action LOG).

Source: Envoy's ``source/extensions/filters/http/rbac/rbac_filter.cc``, Istio's
``pilot/pkg/security/authz/{builder,model}``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from meshd.policy.authz.attributes import Subject
from meshd.policy.authz.index import find_first
from meshd.policy.authz.rules import Rule, compile_rules
from meshd.protocol.snapshot.filters import WatchedPolicy
from meshd.protocol.snapshot.matches import Direction, Recorder, Step
from meshd.telemetry.metrics.prometheus import Counter, Family, Registry

HTTP_FILTER: Final = "envoy.filters.http.rbac"
NETWORK_FILTER: Final = "envoy.filters.network.rbac"
COMMON: Final = "envoy.common"
HINT: Final = "access_log_hint"
"""The name of the mark for requests that match an AUDIT rule."""
MAX_COUNTED_PORTS: Final = 16
"""Ports with a metric of their own, as in Istio. Clients choose the port, so there must be a limit."""


class _DryRunRules:
    """The policies in dry run with one action."""

    def __init__(self, action: str, rules: tuple[Rule, ...], counters: tuple[Counter, Counter]) -> None:
        self.action = action
        self.rules = rules
        self._find = find_first([rule.entry for rule in rules])
        self._allowed, self._denied = counters
        prefix = f"istio_dry_run_{action.lower()}_shadow_"
        self.result_key, self._policy_key = f"{prefix}engine_result", f"{prefix}effective_policy_id"

    def evaluate(self, subject: Subject, *, already_counted: bool) -> dict[str, str | bool]:
        """The decision that these policies would make."""
        rule = self._find(subject)
        denied = (rule is not None) == (self.action == "DENY")
        (self._denied if denied else self._allowed).value += not already_counted
        metadata: dict[str, str | bool] = {self.result_key: "denied" if denied else "allowed"}
        if rule is not None:
            metadata[self._policy_key] = rule.name
        return metadata


class DryRunAuthorization:
    """All policies of a workload that deny nothing.

    Raises (when created):
        ConfigError: a rule is invalid.
    """

    def __init__(
        self, watched: Iterable[WatchedPolicy], decisions: Family[Counter], registry: Registry, *, http: bool
    ) -> None:
        """``decisions``: the counter for decisions of normal policies."""
        self._name = HTTP_FILTER if http else NETWORK_FILTER
        self._registry = registry
        self._by_port: dict[int, Family[Counter]] = {}
        rules: dict[str, tuple[Rule, ...]] = {}
        for each in watched:
            compiled = compile_rules((each.policy,), http=http, denies=each.action != "ALLOW")
            rules[each.action] = rules.get(each.action, ()) + compiled
        self._dry_runs = {
            action: _DryRunRules(
                action,
                rules[action],
                (decisions.labels("", action.lower(), "allowed"), decisions.labels("", action.lower(), "denied")),
            )
            for action in ("DENY", "ALLOW")
            if action in rules
        }
        self._audit_rules = rules.get("AUDIT", ())
        self._find_audit_rule: Callable[[Subject], Rule | None] | None = None
        if "AUDIT" in rules:
            self._find_audit_rule = find_first([rule.entry for rule in self._audit_rules])
            logged = registry.counter(
                f"{decisions.name}_logged", "Requests and connections that match an AUDIT policy."
            )
            not_logged = registry.counter(
                f"{decisions.name}_not_logged", "Requests and connections that match no AUDIT policy."
            )
            self._logged, self._not_logged = logged.labels(), not_logged.labels()

    def evaluate(
        self, subject: Subject, *, denied: bool, already_counted: bool = False
    ) -> Mapping[str, Mapping[str, str | bool]]:
        """Evaluate the policies for a request or connection.

        Args:
            subject: The request or connection.
            denied: Whether a DENY rule has denied it. ALLOW policies are then not evaluated (Envoy).
            already_counted: Whether it was already counted.

        Returns:
            The entries for the access log, with Envoy's names.
        """
        results: dict[str, str | bool] = {}
        metadata: dict[str, Mapping[str, str | bool]] = {self._name: results}
        if self._find_audit_rule is not None:
            is_audited = self._find_audit_rule(subject) is not None
            (self._logged if is_audited else self._not_logged).value += not already_counted
            metadata[COMMON] = {HINT: is_audited}
        for action, dry_run in self._dry_runs.items():
            if not (denied and action == "ALLOW"):
                results.update(dry_run.evaluate(subject, already_counted=already_counted))
                if self._name == HTTP_FILTER and subject.connection.direction is Direction.INBOUND:
                    self._count_at_port(subject.connection.destination_port, action, str(results[dry_run.result_key]))
        return metadata

    def _count_at_port(self, port: int, action: str, result: str) -> None:
        if port not in self._by_port and len(self._by_port) < MAX_COUNTED_PORTS:
            self._by_port[port] = self._registry.counter(
                f"envoy_http_inbound_0_0_0_0_{port}_rbac",
                "Decisions of AuthorizationPolicies in dry run at one port.",
                ("authz_dry_run_action", "authz_dry_run_result"),
            )
        if port in self._by_port:
            self._by_port[port].labels(action.lower(), result).inc()

    def explain(self, subject: Subject, record: Recorder) -> None:
        """Report every rule and its effect to a recorder."""

        def record_rules(rules: Iterable[Rule], label: str) -> None:
            for rule in rules:
                mismatch = rule.explain_mismatch(subject)
                reason = f"{label}: {mismatch or f'it matches {rule.explain_match()}'}"
                record(Step("authorization", rule.index, matched=False, because=reason, resource=rule.policy))

        record_rules(self._audit_rules, "AUDIT (denies nothing)")
        for dry_run in self._dry_runs.values():
            record_rules(dry_run.rules, f"{dry_run.action} in dry run")
            matches = any(not rule.explain_mismatch(subject) for rule in dry_run.rules)
            verdict = "deny this request" if matches == (dry_run.action == "DENY") else "allow this request"
            reason = f"without dry run, the {dry_run.action} policies would {verdict}"
            record(Step("authorization", -1, matched=False, because=reason))
