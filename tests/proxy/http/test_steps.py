"""The step after an attempt, as a table."""

from __future__ import annotations

from random import Random

import attrs
import pytest

from meshd.errors import NoResponseError, ResponseFlag, no_healthy_upstream_error, upstream_connection_error
from meshd.net.http.headers import Headers, ResponseHead
from meshd.protocol.snapshot.route import RetryPolicy
from meshd.proxy.http.retries import RetryPlan
from meshd.proxy.http.steps import MAX_REPEATS, Decision, Facts, Step, counts_for_host, next_step

DEFAULT, ON_5XX = RetryPlan.of(RetryPolicy()), RetryPlan.of(RetryPolicy(attempts=2, on=("5xx",)))
ERROR = Facts(ResponseHead(500), b"POST")
REFUSED = Facts(upstream_connection_error("refused"), b"POST", is_unexecuted=True, is_unreachable=True)
EMPTY = attrs.evolve(REFUSED, outcome=no_healthy_upstream_error("empty"), is_cluster_empty=True)
CLOSED = Facts(NoResponseError("closed", ResponseFlag.UPSTREAM_TERMINATION, sent=True), b"GET", may_be_close_race=True)


def unavailable(flag):
    head = ResponseHead(200, Headers.of([(b"grpc-status", b"14"), (b"x-meshd-reason", flag.encode())]))
    return Facts(head, b"POST", is_grpc=True)


@pytest.mark.parametrize(
    ("facts", "changes", "retry", "expected"),
    [
        (ERROR, {"can_wait": True}, DEFAULT, "RESPOND"),
        (ERROR, {}, ON_5XX, "RETRY counted"),
        (ERROR, {"retries": 2}, ON_5XX, "RESPOND URX"),
        (ERROR, {"has_retry_budget": False}, ON_5XX, "RESPOND UO"),
        (CLOSED, {}, None, "REPEAT"),
        (CLOSED, {}, DEFAULT, "REPEAT counted"),
        (CLOSED, {}, ON_5XX, "RETRY counted"),
        (CLOSED, {}, RetryPlan.of(RetryPolicy(attempts=0)), "REPEAT"),
        (CLOSED, {}, RetryPlan.of(RetryPolicy(on=(), read_timeout=60)), "REPEAT"),
        (CLOSED, {"retries": 2}, DEFAULT, "FAIL URX"),
        (CLOSED, {"repeats": MAX_REPEATS}, None, "FAIL"),
        (CLOSED, {"caller_retries": True}, None, "FAIL"),
        (CLOSED, {"may_be_close_race": False}, None, "FAIL"),
        (CLOSED, {"method": b"POST"}, ON_5XX, "FAIL"),
        (CLOSED, {"method": b"POST", "is_repeatable": True}, None, "REPEAT"),
        (CLOSED, {"method": b"POST", "is_unexecuted": True}, DEFAULT, "REPEAT"),
        (REFUSED, {}, DEFAULT, "RETRY counted"),
        (REFUSED, {"has_other_host": True}, None, "FAIL"),
        (REFUSED, {"is_sidecar_closed": True}, None, "FAIL"),
        (REFUSED, {"has_other_host": True, "is_sidecar_closed": True}, None, "SWITCH"),
        (REFUSED, {"can_wait": True}, ON_5XX, "WAIT probe"),
        (REFUSED, {"can_wait": True, "has_other_host": True}, DEFAULT, "RETRY counted"),
        (REFUSED, {"can_wait": True, "has_other_host": True}, None, "SWITCH"),
        (REFUSED, {"can_wait": True, "has_other_host": True, "has_waited": True}, DEFAULT, "SWITCH probe"),
        (REFUSED, {"has_waited": True}, DEFAULT, "FAIL"),
        (REFUSED, {"has_waited": True, "has_other_host": True}, DEFAULT, "RETRY counted"),
        (REFUSED, {"has_waited": True, "is_unreachable": False}, DEFAULT, "RETRY counted"),
        (REFUSED, {"has_waited": True}, ON_5XX, "RETRY counted"),
        (EMPTY, {}, DEFAULT, "FAIL"),
        (EMPTY, {}, ON_5XX, "RETRY counted"),
        (EMPTY, {"retries": 2}, ON_5XX, "FAIL"),
        (unavailable("-"), {}, DEFAULT, "RESPOND"),
        (unavailable("UF"), {"is_unexecuted": True}, DEFAULT, "RETRY counted"),
    ],
)
def test_next_step(facts, changes, retry, expected):
    decision = next_step(attrs.evolve(facts, **changes), retry)
    words = [decision.step.name, *["counted"] * decision.uses_retry, *["probe"] * decision.is_probe, *decision.flags]
    assert " ".join(words) == expected


@pytest.mark.parametrize("attempts", [2, 3])
def test_no_flag_lets_a_grpc_call_run_twice(attempts):
    retry = RetryPlan.of(RetryPolicy(attempts=attempts))
    assert {next_step(unavailable(flag), retry).step for flag in ResponseFlag} == {Step.RESPOND}


def test_nothing_is_sent_again_without_the_whole_body():
    rng, names = Random(1), [each.name for each in attrs.fields(Facts) if isinstance(each.default, bool)]
    for _ in range(1000):
        changes = {name: rng.random() < 0.5 for name in names} | {"can_resend": False}
        facts = attrs.evolve(rng.choice((ERROR, REFUSED, EMPTY, CLOSED)), **changes)
        assert next_step(facts, rng.choice((None, DEFAULT, ON_5XX))).step in {Step.RESPOND, Step.FAIL}


def test_probes_repetitions_and_awaited_hosts_do_not_count_for_outlier_detection():
    assert counts_for_host(REFUSED, Decision(Step.FAIL))
    assert not counts_for_host(REFUSED, Decision(Step.WAIT, is_probe=True))
    assert not counts_for_host(CLOSED, Decision(Step.REPEAT))
    assert not counts_for_host(attrs.evolve(REFUSED, is_host_awaited=True), Decision(Step.FAIL))
