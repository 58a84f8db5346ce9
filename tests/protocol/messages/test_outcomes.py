"""The definition of a good outcome."""

from __future__ import annotations

from meshd.protocol.messages.outcomes import connection_outcome, request_outcome

REQUESTS = {
    "good": [(200,), (204,), (101,), (304,), (200, 0), (200, 2, ["DC"])],
    "redirected": [(300,), (301,), (308,)],
    "refused": [(401,), (403,), (429,), (200, 7)],
    "rejected": [(400,), (404,), (200, 5), (200, 10)],
    "failed": [(0,), (500,), (200, -1, ["UC"]), (200, 2), (200, 14, ["DC"])],
}


def test_requests():
    for outcome, requests in REQUESTS.items():
        assert [request_outcome(*each) for each in requests] == [outcome] * len(requests)


def test_connections():
    assert connection_outcome(["DT"], has_response=True) == "good"
    assert connection_outcome(["UF"], has_response=False) == "failed"
    assert connection_outcome([], has_response=False) == "rejected"
