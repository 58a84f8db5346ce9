"""When to try again."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.compiler.routes.http import outbound_retry_policy
from meshd.config.kinds.networking.virtual_service import HTTPRetry
from meshd.errors import ConnectionLost, NoResponseError, ResponseFlag, UpstreamError
from meshd.net.http.body import EMPTY_BODY
from meshd.net.http.headers import Headers, ResponseHead
from meshd.protocol.snapshot.route import Forward, RetryPolicy
from meshd.proxy.http.attempts import apply_header_overrides
from meshd.proxy.http.body import RequestBody
from meshd.proxy.http.execution import AttemptFacts, is_unexecuted
from meshd.proxy.http.replies import TryTimeout
from meshd.proxy.http.retries import IDEMPOTENT, RetryPlan
from meshd.proxy.http.router import UNPLANNED

REFUSED_CONNECTION = UpstreamError("remote connection failure", ResponseFlag.UPSTREAM_CONNECTION_FAILURE)
REFUSED_STREAM = UpstreamError("remote refused stream reset", ResponseFlag.UPSTREAM_REMOTE_RESET)
BROKEN = UpstreamError("connection termination", ResponseFlag.UPSTREAM_TERMINATION, sent=True)
BROKEN_BEFORE = UpstreamError("connection termination", ResponseFlag.UPSTREAM_TERMINATION, sent=False)
OVERFLOW = UpstreamError("overflow", ResponseFlag.UPSTREAM_OVERFLOW)
NOBODY = UpstreamError("no healthy upstream", ResponseFlag.NO_HEALTHY_UPSTREAM)


def plan(*on: str, **more: object) -> RetryPlan:
    return RetryPlan.of(RetryPolicy(on=on, **more), header_names=[b"grpc-status"])


def test_the_default_is_two_retries_of_what_was_not_executed():
    default = RetryPlan.of(RetryPolicy())
    assert default.policy.attempts == 2
    assert default.wants_failure(REFUSED_CONNECTION, method=b"POST", unexecuted=True)
    assert default.wants_failure(REFUSED_STREAM, method=b"POST", unexecuted=True)
    assert not default.wants_failure(BROKEN, method=b"GET", unexecuted=False)
    assert not default.wants_status(503)
    assert not default.grpc_statuses


@pytest.mark.parametrize("method", [b"POST", b"PATCH", b"CONNECT", b"get"])
@pytest.mark.parametrize("on", ["5xx", "gateway-error", "reset"])
def test_silence_after_sending_never_repeats_what_is_not_idempotent(on, method):
    for error in (BROKEN, TryTimeout()):
        assert not plan(on).wants_failure(error, method=method, unexecuted=False)


@pytest.mark.parametrize("method", sorted(IDEMPOTENT))
@pytest.mark.parametrize("on", ["5xx", "gateway-error", "reset"])
def test_silence_after_sending_may_repeat_what_is_idempotent(on, method):
    for error in (BROKEN, TryTimeout()):
        assert plan(on).wants_failure(error, method=method, unexecuted=False)


def test_a_connection_that_ended_without_a_word_has_failed():
    ended = NoResponseError("connection termination", ResponseFlag.UPSTREAM_TERMINATION, cause="reset", sent=True)
    assert plan("connect-failure").wants_failure(ended, method=b"GET", unexecuted=False)
    assert not plan("connect-failure").wants_failure(ended, method=b"POST", unexecuted=False)
    assert not plan("connect-failure").wants_failure(BROKEN, method=b"GET", unexecuted=False), "half an answer has come"
    assert not any(plan().wants_failure(each, method=b"GET", unexecuted=False) for each in (ended, REFUSED_STREAM))


@pytest.mark.parametrize("on", ["5xx", "gateway-error", "reset", "reset-before-request"])
def test_what_was_never_sent_may_be_sent_again(on):
    assert plan(on).wants_failure(BROKEN_BEFORE, method=b"POST", unexecuted=True)
    assert plan(on).wants_failure(REFUSED_CONNECTION, method=b"POST", unexecuted=True)
    assert plan(on).wants_failure(REFUSED_STREAM, method=b"POST", unexecuted=True)
    assert plan(on).wants_failure(TryTimeout(), method=b"POST", unexecuted=True) == (on != "reset-before-request")
    assert not plan(on).wants_failure(REFUSED_CONNECTION, method=b"POST", unexecuted=False)


def test_reset_before_request_does_not_cover_what_was_sent():
    assert not plan("reset-before-request").wants_failure(BROKEN, method=b"GET", unexecuted=False)
    assert not plan("reset-before-request").wants_failure(BROKEN_BEFORE, method=b"GET", unexecuted=False)


def test_a_connection_failure_needs_its_condition():
    assert not plan("refused-stream", "retriable-4xx").wants_failure(REFUSED_CONNECTION, method=b"GET", unexecuted=True)


@pytest.mark.parametrize("error", [OVERFLOW, NOBODY, ConnectionLost("client"), ValueError()])
def test_some_failures_are_never_tried_again(error):
    everything = plan("5xx", "gateway-error", "reset", "connect-failure", "reset-before-request")
    assert not everything.wants_failure(error, method=b"GET", unexecuted=True)


@pytest.mark.parametrize(
    ("on", "codes", "wanted", "unwanted"),
    [
        ("5xx", (), (500, 503, 599), (404, 200, 409, 600)),
        ("gateway-error", (), (502, 503, 504), (500, 501, 409)),
        ("retriable-4xx", (), (409,), (404, 429, 500)),
        ("retriable-status-codes", (429, 418), (429, 418), (503, 404)),
        ("connect-failure", (503,), (), (503,)),
    ],
)
def test_statuses(on, codes, wanted, unwanted):
    compiled = plan(on, status_codes=codes)
    assert all(compiled.wants_status(status) for status in wanted)
    assert not any(compiled.wants_status(status) for status in unwanted)


def test_back_off_is_uniform_up_to_a_growing_and_capped_bound():
    compiled = plan("5xx", base_interval=0.025, max_interval=0.25)
    almost_one = 1 - 2**-53
    bounds = [round(compiled.backoff(retry, almost_one), 3) for retry in range(1, 7)]
    assert bounds == [0.025, 0.05, 0.1, 0.2, 0.25, 0.25]
    assert compiled.backoff(3, 0.0) == 0.0
    assert compiled.backoff(10_000, 0.5) == 0.125


@pytest.mark.parametrize(
    ("on", "status", "header", "grpc", "wanted"),
    [
        ("unavailable", 200, (b"grpc-status", b"14"), True, True),
        ("unavailable", 200, (b"grpc-status", b"0"), True, False),
        ("unavailable", 200, (b"grpc-status", b"14"), False, False),
        ("unavailable", 200, (b"grpc-status", b"1" * 5000), True, False),
        ("connect-failure", 503, (b"x-meshd-reason", b"UF"), False, True),
        ("connect-failure", 200, (b"x-meshd-reason", b"UF"), False, False),
        ("connect-failure", 503, (b"x-meshd-reason", b"UO"), False, False),
        ("unavailable", 503, (b"x-meshd-reason", b"UF"), False, False),
        ("reset", 503, (b"x-meshd-reason", b"UR"), False, True),
        ("reset", 503, (b"x-meshd-reason", b"UR,URX"), False, False),
        ("reset", 503, (b"x-meshd-reason", b"UO"), False, False),
        ("connect-failure", 503, (b"x-meshd-reason", b"UR"), False, False),
    ],
)
def test_responses(on, status, header, grpc, wanted):
    head = ResponseHead(status, headers=Headers.of([header]))
    assert plan(on).wants(head, grpc=grpc, method=b"GET", unexecuted=False) == wanted


@pytest.mark.parametrize("reason", [b"-", b"UF", b"OM", b"URX,UR; x", b"UR; remote refused stream reset"])
def test_only_the_user_s_policy_repeats_a_call_that_may_have_run(reason):
    head = ResponseHead(200, Headers.of([(b"grpc-status", b"14"), (b"x-meshd-reason", reason)]))
    assert not RetryPlan.of(RetryPolicy()).wants(head, grpc=True, method=b"POST", unexecuted=False)
    assert plan("unavailable").wants(head, grpc=True, method=b"POST", unexecuted=False)


@pytest.mark.parametrize(
    ("reason", "wanted"),
    [
        (b"UF; remote connection failure", True),
        (b"URX,UF; upstream_reset_before_response_started{remote_connection_failure}", True),
        (b"UR; remote refused stream reset: refused", True),
        (b"UR; upstream_reset_before_response_started{remote_refused_stream_reset}", True),
        (b"UR; remote reset", False),
        (b"-; the application has forwarded: UR; remote refused stream reset", False),
    ],
)
def test_the_default_repeats_a_call_that_a_sidecar_has_not_delivered(reason, wanted):
    head = ResponseHead(200, Headers.of([(b"grpc-status", b"14"), (b"x-meshd-reason", reason)]))
    unexecuted = is_unexecuted(AttemptFacts(head, is_sent=True, is_proxy_response=True))
    assert RetryPlan.of(RetryPolicy()).wants(head, grpc=True, method=b"POST", unexecuted=unexecuted) == wanted


@pytest.mark.parametrize("condition", ["connect-failure", "reset", "retriable-status-codes"])
def test_which_policies_wait_for_an_endpoint(condition):
    policy = RetryPolicy(on=(condition,), status_codes=(503,))
    assert RetryPlan.of(policy).wants_missing_endpoint()
    assert not RetryPlan.of(attrs.evolve(policy, read_timeout=1)).wants_missing_endpoint()


@pytest.mark.parametrize("read_timeout", [0, 60])
def test_nginx_s_policy_does_not_repeat_a_request_for_an_invalid_response(read_timeout):
    invalid = UpstreamError("protocol error", ResponseFlag.UPSTREAM_PROTOCOL_ERROR, sent=True)
    retries = plan("reset", read_timeout=read_timeout)
    assert retries.wants_failure(BROKEN, method=b"GET", unexecuted=False)
    assert retries.wants_failure(invalid, method=b"GET", unexecuted=False) == (not read_timeout)
    assert not plan("reset-before-request").wants_failure(invalid, method=b"GET", unexecuted=True)


def test_retriable_headers_need_the_head_of_each_response():
    assert RetryPlan.of(RetryPolicy(on=("retriable-headers",)), [b"x-retry"]).reads_heads


async def test_a_closed_body_has_no_sender(nursery):
    body = RequestBody()
    body.open(EMPTY_BODY, nursery)
    sender = body.start_sender(0)
    body.close()
    assert (body.is_wanted(), sender.scope.cancel_called) == (False, True)


@pytest.mark.parametrize(
    ("headers", "statuses"),
    [
        ([(b"x-envoy-max-retries", b"5")], set()),
        ([(b"x-envoy-retry-on", b"5xx")], set()),
        ([(b"x-envoy-retry-grpc-on", b"unavailable")], {14}),
    ],
)
def test_the_headers_of_a_request_add_only_what_they_name(headers, statuses):
    forward = Forward((), retry=RetryPolicy())
    assert apply_header_overrides(UNPLANNED, forward, Headers.of(headers)).retry.grpc_statuses == statuses


@pytest.mark.parametrize(
    ("written", "statuses"),
    [
        ("", set()),
        ("connect-failure,refused-stream,unavailable,cancelled,503", {1, 14}),
        (",".join(RetryPolicy().on), {1, 14}),
    ],
)
def test_a_policy_asks_for_grpc_statuses_only_by_naming_them(written, statuses):
    assert RetryPlan.of(outbound_retry_policy(HTTPRetry(attempts=2, retryOn=written))).grpc_statuses == statuses
