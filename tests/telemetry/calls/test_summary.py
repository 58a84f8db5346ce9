"""The summary of a request: its level, and the deepest failed hop, or else the slowest one."""

from __future__ import annotations

from itertools import combinations

import attrs
import pytest

from meshd.cli.tap.text import request_details
from meshd.errors import ResponseFlag
from meshd.telemetry.calls.facts import FLAG_MEANINGS
from meshd.telemetry.calls.hops import Hop
from meshd.telemetry.calls.summary import Level, summarize_request
from tests.support.builders.exchanges import finished, recorded

RECORD = recorded(finished(), detail="via_upstream", upstream_mtls=False, mtls=False, service_time_ms=-1)


def hop(workload: str, service: str, start: float, end: float, **fields) -> Hop:
    """Times are in milliseconds. A hop to another service is outbound."""
    record = {"ended": 1000 + end / 1000, "duration_ms": end - start, "authority": service}
    record |= {"direction": "inbound" if workload == service else "outbound", "status": 200}
    record |= {"cluster": f"outbound|80||{service}", "host": f"{service}-1:80", "local": f"{workload}-1:80"}
    return Hop(f"sidecar default/{workload}", attrs.evolve(RECORD, **record | fields))


def call(caller: str, service: str, start: float, end: float, skew: float = 0, **fields) -> list[Hop]:
    return [
        hop(caller, service, start, end, **fields),
        hop(service, service, start + 1 + skew, end - 1 + skew, **fields),
    ]


def conclude(*hops: Hop) -> str:
    return " ".join(f"{found.headline} {found.details}" for found in summarize_request(hops).conclusions)


@pytest.mark.parametrize("skew", [0, -5000, 5000])
def test_the_deepest_failure_also_with_different_clocks(skew: float) -> None:
    text = conclude(*call("web", "orders", 0, 100, status=500), *call("orders", "stock", 10, 50, skew, status=500))
    assert "sidecar default/stock, instance stock-1:80: its application responded with 500 after 38 ms" in text


def test_a_path_has_a_gap_if_one_end_of_mutual_tls_has_no_record() -> None:
    sender, receiver = call("web", "orders", 0, 100, upstream_mtls=True, mtls=True)
    levels = [summarize_request(hops).level for hops in ([sender, receiver], [sender], [receiver])]
    assert levels == [Level.GOOD, Level.UNCERTAIN, Level.UNCERTAIN]
    assert summarize_request([sender, receiver], is_cut=True).level is Level.UNCERTAIN
    assert summarize_request([hop("pay", "api.example", 10, 50)]).level is Level.GOOD


@pytest.mark.parametrize(
    ("failure", "level"),
    [
        ({"status": 0, "flags": ["DC"]}, Level.BAD),
        ({"status": 503}, Level.BAD),
        ({"flags": ["UC"]}, Level.BAD),
        ({"grpc_status": 14}, Level.BAD),
        ({"method": "", "status": 0, "flags": ["UF"], "bytes_sent": 0}, Level.BAD),
        ({"status": 403}, Level.FAIR),
        ({"grpc_status": 5}, Level.FAIR),
    ],
    ids=str,
)
def test_a_failed_hop_is_never_under_a_good_summary(failure, level) -> None:
    good = [*call("web", "orders", 0, 100), *call("orders", "stock", 10, 50)]
    for failing in (*combinations(range(4), 1), *combinations(range(4), 2)):
        hops = list(good)
        for index in failing:
            hops[index] = attrs.evolve(good[index], record=attrs.evolve(good[index].record, **failure))
        summary = summarize_request(hops)
        assert summary.level is (level if 0 in failing else Level.FAIR)
        assert summary.result.endswith("but a later hop failed.") == (0 not in failing)
        assert summary.conclusions[0].headline.startswith("Deepest failed hop")


def test_a_stream_that_its_client_ends_has_not_failed() -> None:
    assert summarize_request(call("web", "feed", 0, 100, grpc_status=2, flags=["DC"])).level is Level.GOOD


def test_the_result_is_the_clients_even_if_the_servers_clock_is_behind() -> None:
    assert summarize_request(call("web", "orders", 0, 100, skew=-5000)).result == "200 after 100 ms."


def test_every_response_flag_is_explained() -> None:
    assert set(FLAG_MEANINGS) == set(ResponseFlag)
    lines = request_details(summarize_request([hop("web", "stock", 0, 5, status=0, flags=["DC"])]), 200)
    assert "   flags     DC: the client disconnected, often after its own timeout" in lines


def test_an_outside_server_that_refuses() -> None:
    text = conclude(*call("web", "pay", 0, 100, status=500), hop("pay", "api.example", 10, 50, status=429))
    assert text.startswith(
        "Deepest failed hop: 3, from sidecar default/pay to api.example port 80, instance api.example-1:80:"
        " this server responded with 429"
    )


def test_a_process_that_hangs() -> None:
    hops = [*call("web", "orders", 0, 2100, status=500), *call("orders", "stock", 10, 2010, status=0, flags=["DC"])]
    assert "default/stock, instance stock-1:80: its application had not responded" in conclude(*hops)
    without_record = hop("orders", "stock", 10, 2010, status=0, flags=["DC"], upstream_mtls=True)
    text = conclude(*hops[:2], without_record)
    assert "to stock port 80, instance stock-1:80: this server had not responded" in text
    assert "returned no record" in text


def test_a_response_of_the_proxy_has_its_reason() -> None:
    text = conclude(hop("web", "stock", 0, 5, status=503, host="", detail="no_healthy_upstream", reason="no endpoint"))
    assert text.endswith("to stock port 80: the proxy responded with 503 after 5 ms. no endpoint")


def test_a_failure_that_reached_the_client_comes_before_a_handled_one() -> None:
    handled = [*call("orders", "ads", 10, 40), *call("ads", "cache", 15, 30, status=404)]
    assert "default/cache, instance" in conclude(*call("web", "orders", 0, 100), *handled)
    failed = [*call("web", "orders", 0, 100, status=500), *call("orders", "stock", 50, 90, grpc_status=14)]
    assert "default/stock, instance stock-1:80: its application responded with gRPC status 14" in conclude(
        *failed, *handled
    )


def test_the_slowest_hop_has_the_most_time_of_its_own() -> None:
    # The parallel calls take longer than their caller, if one adds them.
    parallel = [*call("orders", "stock", 10, 410), *call("orders", "pay", 10, 400)]
    assert "default/stock, instance stock-1:80: 398 ms of its own" in conclude(
        *call("web", "orders", 0, 500), *parallel
    )
    assert "default/orders, instance orders-1:80: 498 ms of its own" in conclude(
        *call("web", "orders", 0, 900), *parallel
    )


def test_a_delay_before_the_server_is_not_the_servers() -> None:
    text = conclude(hop("web", "stock", 0, 1000, flags=["DI"]), hop("stock", "stock", 990, 999))
    assert text.startswith("Slowest hop: 1, from sidecar default/web to stock port 80, instance stock-1:80: 991 ms")


def test_a_caller_that_gave_up_while_a_slow_call_ran() -> None:
    text = conclude(*call("web", "orders", 0, 1000, status=0, flags=["DC"]), *call("orders", "stock", 10, 5000))
    assert "Deepest failed hop: 2, sidecar default/orders" in text
    assert "Slowest hop: 4, sidecar default/stock" in text


def test_a_service_that_calls_itself() -> None:
    again = hop("web", "web", 10, 50, direction="outbound", status=500)
    text = conclude(hop("web", "web", 0, 100, status=500), again, hop("web", "web", 11, 49, status=500))
    assert text.startswith("Deepest failed hop: 3,")


def test_the_summary_and_the_output_end_with_it() -> None:
    hops = call("web", "stock", 0, 100, status=500)
    _, summary, *_, last = "\n".join(request_details(summarize_request(hops), 200)).split("\n\n")
    assert summary.splitlines()[-1] == last
    assert last.startswith("Deepest failed hop: 2, sidecar default/stock")


def test_an_application_that_passes_an_error_on_has_not_decided_it() -> None:
    def deciding(first_status: int) -> list[str]:
        hops = [
            hop("web", "web", 0, 100, status=first_status, reason="read its log"),
            hop("web", "stock", 10, 50, status=500),
            hop("stock", "stock", 11, 49, status=500, reason="read its log"),
        ]
        return [sentence.partition(",")[0] for sentence in summarize_request(hops).decisions]

    assert deciding(500) == ["Hop 3"]
    assert deciding(502) == ["Hop 1", "Hop 3"]


def test_the_decision_about_a_grpc_call_has_its_status() -> None:
    refused = hop("web", "stock", 0, 5, grpc_status=7, detail="rbac_access_denied", reason="denied")
    assert summarize_request([refused]).decisions == ("Hop 1, sidecar default/web, decided 200 gRPC 7: denied",)


def test_an_injected_delay_is_named() -> None:
    for server in ([], [hop("stock", "stock", 990, 999)]):
        assert conclude(hop("web", "stock", 0, 1000, flags=["DI"]), *server).endswith(
            "fault injection delayed the request"
        )


@pytest.mark.parametrize(("flags", "result"), [(["UF"], "failed"), ([], "ended")])
def test_the_result_of_a_connection(flags: list[str], result: str) -> None:
    connection = hop("web", "db", 0, 5, method="", status=0, flags=flags)
    assert summarize_request([connection]).result == f"The connection {result} after 5 ms."
