"""Incidents in a simulated shop: the lines name the right place, and a healthy mesh has none."""

import math
import re
from itertools import groupby

import attrs
import pytest

from meshd.control.guards.rises import Scope
from meshd.control.health.incidents.watch import MAX_SEARCHES
from meshd.control.store.changes import Change
from tests.control.health.incidents.simulation import PAGE, START, Shop, host_of, live_healthy

pytestmark = pytest.mark.slow
WITH_AND_WITHOUT_ROUTES = pytest.mark.parametrize("has_routes", [True, False])


async def usual_shop(**settings):
    """A shop at 14:02."""
    shop = Shop(**settings)
    await shop.run(120)
    return shop


def always(status, seconds=0.0):
    return lambda _call: (status, seconds)


def at(instance, status, seconds=0.0):
    return lambda call: (status, seconds) if call.instance is instance else None


@WITH_AND_WITHOUT_ROUTES
async def test_names_the_deepest_service_and_its_one_bad_instance(has_routes):
    shop = await usual_shop(has_routes=has_routes)
    shop.faults["stock"].append(at(shop.add("stock", "v2"), 500))
    await shop.run(40)
    (line,) = shop.lines()
    assert (line.part, line.state, line.check) == ("incidents", "warning", "requests")
    assert line.text.startswith("stock: 2")
    assert line.text.endswith("% of requests have failed since 14:02 UTC (before: 0%)")
    assert line.details == (
        "only instance 10.0.0.10 (v2, started 14:02); its application responded with 500",
        "just before: 14:02 v2 started",
        f"also affected: orders, web, {'shop.example.com' if has_routes else 'gateway'}",
    )
    assert {text.partition(":")[0] for text in shop.warned} == {"stock"}


@WITH_AND_WITHOUT_ROUTES
@pytest.mark.parametrize("service", ["web", "orders", "stock", "pay"])
@pytest.mark.parametrize(
    ("fault", "words"),
    [
        (always(500), "100% of requests have failed"),
        (always(404), "100% of requests have had a 4xx status"),
        (always(200, 2.0), "the median latency has been 2."),
    ],
)
async def test_names_each_service_for_each_kind(service, fault, words, has_routes):
    shop = await usual_shop(has_routes=has_routes)
    shop.faults[service].append(fault)
    await shop.run(50)
    assert {text.partition(":")[0] for text in shop.warned} == {service}
    assert words in shop.text()


async def test_names_a_service_whose_calls_never_end():
    shop = await usual_shop()
    shop.faults["pay"].append(always(200, math.inf))
    await shop.run(50)
    assert shop.places() == ["pay"]
    assert "have had no response for 10 s" in shop.text()


@pytest.mark.parametrize(("caller", "workers"), [("gateway", 8), ("orders", 4), ("orders", 1)])
async def test_names_a_hung_service_whose_caller_has_few_workers(caller, workers):
    shop = await usual_shop()
    shop.workers[caller] = workers
    shop.faults["stock"].append(always(200, math.inf))
    await shop.run(60)
    assert shop.places() == ["stock"]
    assert {text.partition(":")[0] for text in shop.warned} == {"stock"}
    await shop.run(200)
    assert shop.places() == ["stock"]


async def idle_long_poll(*declared):
    shop, poll = Shop(), ("gateway", "web", lambda: "/api/poll/*")
    shop.long_polls[host_of("web")] = declared
    shop.clients[poll] = 5
    await shop.run(120)
    shop.clients[poll] = 0.5
    shop.faults["web"].append(lambda call: (200, 20.0) if "poll" in call.path else None)
    await shop.run(120)
    return shop


async def test_the_entry_about_a_long_poll_names_the_setting_that_ends_it():
    shop = await idle_long_poll("/other")
    (line,) = shop.lines()
    assert line.hint.endswith("declare them with `meshd.dev/long-polls: /api/poll/*`")
    shop.long_polls[host_of("web")] = ("/api/poll/*",)
    await shop.run(60)
    assert not shop.places()


@pytest.mark.parametrize("declared", ["/poll", "/api/poll/17"])
async def test_a_declared_long_poll_hides_only_its_own_latency(declared):
    shop = await idle_long_poll(declared)
    assert not shop.warned
    shop.faults["web"].append(lambda call: (200, 1.0) if call.path == "/product" else None)
    await shop.run(50)
    assert shop.places() == ["web"]


async def test_a_websocket_may_stay_open_for_longer():
    shop, seconds = Shop(), [0.5]
    shop.clients["gateway", "web", lambda: "/socket"] = 2
    shop.faults["web"].append(lambda call: (101, seconds[0]) if call.path == "/socket" else None)
    await shop.run(120)
    seconds[0] = 8.0
    await shop.run(90)
    assert not shop.warned


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("guesses", [0.5, 5])
async def test_wrong_passwords_beside_page_loads_are_no_incident(seed, guesses):
    shop = Shop(seed, rate=0)
    shop.faults["web"].append(lambda call: (401, 0) if call.path == "/login?wrong" else None)
    shop.clients["gateway", "web", lambda: PAGE] = 0.2
    await shop.run(120)
    shop.clients["gateway", "web", lambda: "/login?wrong"] = guesses
    await shop.run(300)
    assert not shop.warned


async def test_a_scanner_may_continue_when_the_visitors_leave():
    shop = await usual_shop()
    shop.faults["web"].append(lambda call: (404, 0) if call.path == "/.env" else None)
    shop.rate, shop.clients["gateway", "web", lambda: "/.env"] = 0, 5
    await shop.run(400)
    assert not shop.warned


@pytest.mark.parametrize("guesses", [0.7, 20])
async def test_other_clients_may_begin_to_use_a_route_when_its_visitors_leave(guesses):
    shop = await usual_shop()
    shop.faults["web"].append(lambda call: (401, 0) if call.path == "/checkout?wrong" else None)
    shop.rate, shop.clients["gateway", "web", lambda: "/checkout?wrong"] = 0, guesses
    await shop.run(120)
    assert not shop.warned


@pytest.mark.parametrize("status", [401, 404, 302])
async def test_a_route_whose_good_calls_stop_is_an_incident_and_a_part_of_them_is_none(status):
    shop, share = await usual_shop(), [0.5]
    shop.faults["web"].append(
        lambda call: (status, 0) if call.path == "/checkout" and shop.rng.random() < share[0] else None
    )
    await shop.run(120)
    assert not shop.warned
    # These responses were there before, so they may be those of other clients.
    share[0] = 1.0
    await shop.run(330)
    (line,) = shop.lines()
    assert "only GET /checkout" in line.details[0]
    assert line.hint.startswith(f"`meshd tap --mesh web --since 2m --status {status} --path /checkout`")


@WITH_AND_WITHOUT_ROUTES
async def test_cancelled_requests_are_an_incident_only_if_no_response_arrives(has_routes):
    shop = await usual_shop(has_routes=has_routes)
    shop.patience["gateway", "/product"] = shop.patience["gateway", "/checkout"] = 0.04
    await shop.run(120)
    assert not shop.warned
    shop.patience.clear()
    await shop.run(60)
    shop.patience["orders", "/checkout"] = 0.09
    shop.faults["pay"].append(always(200, math.inf))
    await shop.run(45)
    assert {text.partition(":")[0] for text in shop.warned} == {"pay"}
    assert "100% of requests have been given up by their clients" in shop.text()


async def test_names_one_hung_instance_whose_callers_give_up():
    shop = await usual_shop()
    shop.patience["orders", "/product"] = shop.patience["orders", "/checkout"] = 2
    shop.faults["stock"].append(at(shop.instances("stock")[0], 200, math.inf))
    await shop.run(45)
    assert shop.places() == ["stock"]
    assert "only instance 10.0.0.4" in shop.text()


async def test_names_one_instance_whose_requests_hang():
    shop = await usual_shop()
    shop.faults["stock"].append(at(shop.instances("stock")[0], 200, math.inf))
    await shop.run(50)
    assert {text.partition(":")[0] for text in shop.warned} == {"stock"}


@pytest.mark.parametrize("seed", range(3))
async def test_a_new_route_may_be_slow(seed):
    shop = await usual_shop(seed=seed)
    shop.clients["gateway", "web", lambda: "/export"] = 1
    shop.faults["web"].append(lambda call: (200, 2.0) if call.path == "/export" else None)
    await shop.run(120)
    assert not shop.warned


async def test_names_a_stopped_service_whose_name_is_gone():
    shop = await usual_shop()
    shop.stop(shop.instances("pay")[0])
    for seconds in (40, 200):
        await shop.run(seconds)
        assert shop.text().splitlines()[:2] == [
            "pay: 100% of its usual calls have been missing since 14:02 UTC",
            "  it had no running instance",
        ]
    assert {text.partition(":")[0] for text in shop.warned} == {"pay"}


async def test_calls_that_a_failing_caller_does_not_send_are_not_missing():
    shop = await usual_shop()
    shop.faults["orders"].append(always(500))
    shop.stop(shop.instances("stock")[0])
    await shop.run(40)
    assert shop.places() == ["orders"]


async def test_a_service_that_was_deployed_with_its_failing_caller_is_not_named():
    shop = await usual_shop()
    (pay,) = shop.instances("pay")
    pay.starts, pay.started = 2, shop.now
    shop.faults["orders"].append(always(500))
    await shop.run(120)
    assert {text.partition(":")[0] for text in shop.warned} == {"orders"}


async def test_an_incident_does_not_claim_the_sites_of_another():
    shop = Shop()
    shop.add("blog")
    shop.clients["gateway", "blog", lambda: "/blog"] = 3
    await shop.run(120)
    shop.faults["blog"].append(always(500))
    await shop.run(40)
    assert shop.text().endswith("also affected: blog.example.com")
    shop.faults["pay"].append(always(500))
    await shop.run(60)
    affected = {line.text.partition(":")[0]: line.details[-1] for line in shop.lines()}
    assert "shop.example.com" not in affected["blog"]
    assert "blog.example.com" not in affected["pay"]


async def test_lists_the_changes_and_releases_of_its_services_and_no_others():
    shop = await usual_shop()
    for number, name in enumerate(("pay", "orders", "stock", "batch")):
        objects = (("changed", f"VirtualService default/route{number}"),)
        change = Change(f"v{number}", shop.now - 9 + number, "", objects=objects, texts={"a": ("", "")})
        shop.changes.insert(0, change)
        shop.scopes.add(shop.changes, f"v{number - 1}", Scope(hosts=(host_of(name),)))
    # This change restores the first version.
    shop.changes.insert(0, attrs.evolve(change, version="v0", time=shop.now - 1))
    shop.scopes.add(shop.changes, "v3", Scope(hosts=(host_of("batch"),)))
    shop.add("web", "v2"), shop.add("stock", "v3")
    shop.faults["pay"].append(always(500))
    await shop.run(40)
    (line,) = shop.lines()
    assert (
        "just before: 14:01 change v0 (VirtualService default/route0 changed); "
        "14:01 change v1 (VirtualService default/route1 changed); 14:02 web: v2 started"
    ) in line.details
    assert line.hint.startswith("`meshd history v1` shows the change; `meshd tap --mesh pay --since 2m --status 500`")


async def test_without_calls_an_incident_ends_after_an_hour_as_not_recovered():
    shop = await usual_shop()
    shop.faults["web"].append(always(500))
    await shop.run(40)
    shop.rate = 0
    await shop.run(3540, assess_every=60)
    assert shop.places() == ["web"]
    assert "these calls have stopped" in shop.text()
    assert shop.watch.entries()[0].is_outage
    await shop.run(180, assess_every=60)
    (line,) = shop.lines()
    assert (line.state, line.unobserved) == ("ok", True)
    assert line.text.endswith("it has not recovered, but has not got worse for an hour")


async def test_the_incident_of_a_removed_service_ends():
    shop = await usual_shop()
    shop.faults["web"].append(always(500))
    await shop.run(40)
    shop.rate = 0
    await shop.run(10)
    shop.stop(shop.instances("web")[0])
    await shop.run(330)
    (line,) = shop.lines()
    assert line.text.endswith("then its calls stopped")
    assert line.unobserved


async def test_a_leak_stays_an_incident_while_it_grows():
    shop = await usual_shop(rate=1)
    began, seconds = shop.now, 3 * 3600
    shop.faults["stock"].append(lambda call: (200, 3.0 * min(call.at - began, seconds) / seconds))
    await shop.run(1500, assess_every=60)
    for _ in range(16):
        await shop.run(600, assess_every=60)
        assert [(line.text.partition(":")[0], line.state) for line in shop.lines()] == [("stock", "warning")]
    await shop.run(4200, assess_every=60)
    assert not shop.places()
    assert "it has not recovered" in shop.lines()[0].text


async def test_an_incident_that_gets_worse():
    shop = await usual_shop()
    shop.faults["pay"].append(always(200, 1.0))
    await shop.run(120)
    shop.faults["pay"].append(lambda _call: (500, 0) if shop.rng.random() < 0.2 else None)
    await shop.run(240)
    assert "of requests have failed since 14:04 UTC (before: 0%)\n  its calls first got worse at 14:02" in shop.text()
    shop.faults["pay"].append(always(500))
    await shop.run(70)
    assert "of requests have failed since 14:04 UTC" in shop.text()


async def test_a_job_may_restart():
    shop = await usual_shop()
    (job,) = shop.instances("batch")
    for _ in range(5):
        job.starts, job.started = job.starts + 1, shop.now
        await shop.run(20)
    assert not shop.warned


@pytest.mark.parametrize("noise", [0.0, 0.3])
async def test_names_a_slow_instance(noise):
    shop = await usual_shop()
    shop.faults["stock"].append(lambda _call: (200, 0.2) if shop.rng.random() < noise else None)
    shop.faults["stock"].append(at(shop.instances("stock")[1], 200, 2.0))
    await shop.run(50)
    assert shop.places() == ["stock"]
    assert "the p90 latency has been" in shop.text()
    assert "only instance 10.0.0.5 (v1)" in shop.text()


@pytest.mark.parametrize("service", ["web", "stock"])
async def test_names_a_slow_route_that_a_change_of_the_other_calls_hides(service):
    shop = Shop(rate=8)
    shop.faults["pay"].append(always(200, 0.4))
    await shop.run(180)
    shop.clients["gateway", "web", lambda: "/.env"] = 30
    shop.faults["web"].append(lambda call: (404, 0) if call.path == "/.env" else None)
    shop.faults[service].append(lambda call: (200, 0.25) if call.path == "/product" else None)
    await shop.run(60)
    assert {text.partition(":")[0] for text in shop.warned} == {service}
    assert " latency has been " in shop.lines()[0].text


async def test_names_a_version_and_a_route():
    shop = await usual_shop(rate=10)
    shop.add("stock", "v2"), shop.add("stock", "v2")
    shop.faults["stock"].append(
        lambda call: (500, 0) if (call.instance.version, call.path) == ("v2", "/checkout") else None
    )
    await shop.run(40)
    assert "\n  only v2; only GET /checkout (" in shop.text()


async def test_names_a_small_caller_that_is_locked_out():
    shop = Shop(rate=40)
    shop.clients["batch", "pay", lambda: "/checkout"] = 1
    await shop.run(120)
    shop.faults["pay"].append(lambda call: (403, 0) if call.caller == "batch" else None)
    await shop.run(60)
    assert shop.places() == ["pay"]
    assert "only from batch" in shop.text()


async def test_finds_a_small_route():
    shop = Shop(rate=30)
    shop.clients["gateway", "web", lambda: "/login"] = 0.3
    await shop.run(120)
    shop.faults["web"].append(lambda call: (500, 0) if call.path == "/login" else None)
    await shop.run(70)
    assert shop.places() == ["web"]
    assert "only GET /login (100%)" in shop.text()


async def test_finds_failures_of_a_service_with_few_calls():
    shop = Shop(rate=0.05)
    await shop.run(900)
    shop.faults["stock"].append(always(500))
    await shop.run(300)
    assert shop.places() == ["stock"]


async def test_finds_a_service_that_has_never_worked():
    shop = Shop()
    shop.faults["pay"].append(always(500))
    await shop.run(40)
    assert shop.text().startswith("pay: 100% of requests have failed since 14:00 UTC (before: unknown)\n")


async def test_failures_that_retries_hide_are_an_incident_once_they_last():
    shop = await usual_shop()
    shop.retries_at_stock = True
    shop.faults["stock"].append(at(shop.instances("stock")[0], 503))
    await shop.run(25)
    assert not shop.lines()
    await shop.run(25)
    assert "only instance 10.0.0.4 (v1); its application responded with 503\n  callers have noticed few" in shop.text()
    assert "also affected" not in shop.text()


async def test_names_the_client_behind_a_rise():
    shop = await usual_shop()
    shop.clients["batch", "orders", lambda: "/product"] = 30
    shop.faults["stock"].append(always(200, 1.0))
    await shop.run(50)
    assert shop.places() == ["stock"]
    assert "/s, most of them from batch" in shop.text()


async def test_many_services_that_fail_together_appear_together():
    shop, names = Shop(rate=0), [f"s{number}" for number in range(3 * MAX_SEARCHES)]
    for name in names:
        shop.add(name, started=START - 86400)
        shop.clients["batch", name, lambda: "/"] = 2
    await shop.run(20)
    shop.faults |= {name: [always(500)] for name in names}
    counts = []
    for _ in range(7):
        await shop.run(5)
        counts.append(len(shop.watch.entries()))
    assert min(filter(None, counts)) >= len(names) - MAX_SEARCHES
    assert counts[-1] == len(names)


async def test_two_incidents_have_two_entries():
    shop = await usual_shop()
    shop.faults["stock"].append(at(shop.instances("stock")[0], 500))
    await shop.run(90)
    shop.faults["pay"].append(always(200, 2.0))
    await shop.run(60)
    assert sorted(shop.places()) == ["pay", "stock"]


@pytest.mark.parametrize(("share", "places"), [(0.3, ["stock"]), (1.0, ["pay", "stock"])])
async def test_a_few_slower_calls_beside_an_incident_are_none_until_it_ends(share, places):
    shop = await usual_shop(rate=10)
    shop.faults["stock"].append(always(200, 3.0))
    shop.faults["pay"].append(lambda _call: (200, 0.5) if shop.rng.random() < share else None)
    await shop.run(60)
    assert sorted({text.partition(":")[0] for text in shop.warned}) == places
    shop.faults["stock"].clear()
    await shop.run(60)
    assert shop.places() == ["pay"]


async def test_searches_that_are_all_cancelled_at_once_are_no_incident():
    shop = Shop()
    shop.clients["gateway", "web", lambda: "/search"] = 2
    shop.faults["web"].append(lambda call: (200, 0.4) if call.path == "/search" else None)
    await shop.run(120)
    shop.patience["gateway", "/search"] = 0.2
    await shop.run(60)
    assert not shop.warned


async def test_a_route_may_pass_the_limit_of_faster_routes():
    shop, seconds = Shop(), [0.2]
    shop.faults["pay"].append(always(200, 0.06))
    shop.clients["gateway", "web", lambda: "/search"] = 2
    shop.faults["web"].append(lambda call: (200, seconds[0]) if call.path == "/search" else None)
    await shop.run(120)
    seconds[0] = 0.4
    await shop.run(90)
    assert not shop.warned


async def test_long_polls_do_not_explain_another_slow_route():
    shop = await idle_long_poll("/poll")
    shop.faults["stock"].append(always(200, 0.5))
    await shop.run(50)
    assert {text.partition(":")[0] for text in shop.warned} == {"stock"}
    assert shop.text().endswith("orders, web, shop.example.com")


async def test_callers_that_recover_slowly_do_not_prolong_an_incident():
    shop = await usual_shop(rate=10)
    shop.faults["pay"].append(always(500))
    await shop.run(55)
    shop.faults["pay"].clear()
    shop.faults["orders"].append(lambda _call: (500, 0) if shop.rng.random() < 0.1 else None)
    await shop.run(20)
    shop.faults.clear()
    await shop.run(60)
    assert "pay: 100% of requests failed at 14:02 UTC" in shop.text()


async def test_a_small_old_problem_further_down_does_not_hide_a_large_one():
    shop = await usual_shop(rate=20)
    shop.faults["pay"].append(lambda _call: (500, 0) if shop.rng.random() < 0.1 else None)
    await shop.run(120)
    shop.faults["web"].append(lambda call: (500, 0) if call.path == "/product" else None)
    await shop.run(60)
    assert sorted(shop.places()) == ["pay", "web"]


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"query_time": 2.0}, "db: the median wait for a response has been"),
        ({"connection_ends": "early"}, "db: 100% of connections have ended before a second response"),
        ({"connection_ends": "server"}, "db: 100% of connections have ended right after a message of the server"),
    ],
)
async def test_a_database_explains_its_callers(change, words):
    shop = await usual_shop()
    vars(shop).update(change)
    await shop.run(50)
    assert shop.places() == ["db"]
    assert shop.text().startswith(words)
    assert "also affected: stock, orders, web, shop.example.com" in shop.text()
    assert ("at stock, 100% of requests failed" in shop.text()) == ("connection_ends" in change)


async def test_short_waits_do_not_explain_failures():
    shop = await usual_shop(rate=10)
    shop.query_time = 0.05
    shop.faults["stock"].append(lambda _call: (500, 0) if shop.rng.random() < 0.1 else None)
    await shop.run(60)
    assert shop.places() == ["stock"]
    assert "of requests have failed" in shop.text()


async def test_waiting_connections_alone_are_no_incident():
    shop = await usual_shop()
    shop.waiting_connections = 10
    await shop.run(90)
    assert not shop.warned


async def test_a_blocking_read_does_not_explain_a_slow_caller():
    shop = Shop()
    shop.waiting_connections = 3
    await shop.run(120)
    shop.faults["stock"].append(always(200, 1.0))
    await shop.run(50)
    assert shop.places() == ["stock"]


async def test_an_incident_that_has_ended_stays_for_an_hour_without_a_warning():
    shop = await usual_shop(rate=2)
    shop.changes.append(
        Change("3f2a", START + 100, "alice", objects=(("changed", "Sidecar a/b"),), texts={"a": ("", "")})
    )
    shop.faults["pay"].append(always(500))
    await shop.run(60)
    assert shop.lines()[0].hint.startswith("`meshd history 3f2a` shows the change")
    shop.faults.clear()
    await shop.run(40)
    (line,) = shop.lines()
    assert line.state == "ok"
    assert line.text == "pay: 100% of requests failed from 14:02 to 14:03 UTC (before: 0%); this has ended"
    assert "just before: 14:01 change 3f2a by alice (Sidecar a/b changed)" in line.details
    shop.rate = 0.1
    await shop.run(3500)
    assert shop.lines() == [line]
    await shop.run(100)
    assert not shop.lines()


async def test_an_earlier_incident_is_not_usual():
    shop = await usual_shop()
    for _ in range(2):
        shop.faults["pay"].append(always(500))
        await shop.run(300)
        assert shop.text().startswith("pay: 100% of requests have failed")
        assert shop.lines()[0].text.endswith("(before: 0%)")
        shop.faults.clear()
        await shop.run(330)
    assert [line.state for line in shop.lines()] == ["ok", "ok"]


async def test_an_outage_stays_an_incident_and_a_constant_latency_ends_as_not_recovered():
    shop = await usual_shop(rate=1)
    shop.faults["pay"].append(lambda _call: (500, 0) if shop.rng.random() < 0.9 else None)
    shop.faults["stock"].append(always(200, 0.5))
    await shop.run(300)
    assert sorted(shop.places()) == ["pay", "stock"]
    await shop.run(4500, assess_every=30)
    assert {text.partition(":")[0] for text in shop.warned} == {"pay", "stock"}
    failing, slow = shop.lines()
    assert failing.text.endswith("of requests have failed since 14:02 UTC (before: 0%)")
    assert slow.text.endswith("it has not recovered, but has not got worse for an hour")


async def test_failures_that_return_after_their_end_stay_one_further_incident():
    shop, states = await usual_shop(), []
    shop.faults["pay"].append(lambda call: (503, 0) if call.at % 80 < 30 else None)
    for _ in range(100):
        await shop.run(5)
        states.append(bool(shop.places()))
    assert [state for state, _ in groupby(states)] == [False, True, False, True]


async def test_a_later_cause_further_down_does_not_end_an_incident():
    shop = await usual_shop()
    shop.faults["orders"].append(lambda call: (500, 0) if call.path == "/product" else None)
    await shop.run(120)
    shop.faults["pay"].append(always(500))
    for seconds in (60, 60):
        await shop.run(seconds)
        assert sorted(shop.places()) == ["orders", "pay"]
        assert all(entry.is_outage for entry in shop.watch.entries() if entry.name == "pay")
    shop.faults["pay"].clear()
    await shop.run(60)
    assert [(line.text.partition(":")[0], line.state) for line in shop.lines()] == [
        ("orders", "warning"),
        ("pay", "ok"),
    ]
    assert not any(entry.is_outage for entry in shop.watch.entries() if not entry.has_ended)


@pytest.mark.parametrize("seed", range(3))
async def test_a_site_that_recovers_when_another_one_fails_has_no_new_incident(seed):
    shop = Shop(seed)
    shop.add("blog")
    shop.clients["gateway", "blog", lambda: "/blog"] = 1
    await shop.run(120)
    shop.stop(shop.instances("pay")[0])
    await shop.run(70)
    shop.add("pay")
    shop.faults["blog"].append(always(500))
    await shop.run(70)
    assert {text.partition(":")[0] for text in shop.warned} == {"pay", "blog"}


async def test_failures_that_come_and_go_are_one_incident():
    shop = await usual_shop()
    shop.faults["pay"].append(lambda call: (500, 0) if call.at % 40 < 10 else None)
    await shop.run(100)
    for _ in range(30):
        await shop.run(5)
        assert [line.state for line in shop.lines()] == ["warning"]


async def test_names_an_instance_that_restarts_again_and_again():
    shop = await usual_shop()
    instance = shop.instances("stock")[2]
    for pause in (10, 20, 40):
        assert not shop.lines()
        instance.starts, instance.started = instance.starts + 1, shop.now
        await shop.run(pause)
    assert shop.text() == (
        "stock: an instance has been in a crash loop since 14:02 UTC\n"
        "  instance 10.0.0.6:15006: it has restarted 3 times since 14:02"
    )
    shop.stop(instance)
    await shop.run(30)
    assert [line.state for line in shop.lines()] == ["ok"]
    await shop.run(40)
    rows = shop.activity.rows_of(host_of("stock"))
    assert sorted((row.restarts, bool(row.started)) for row in rows) == [(0, True), (0, True)]


async def test_a_new_instance_may_be_slow_for_a_moment_only():
    shop = await usual_shop()
    shop.faults["stock"].append(at(shop.add("stock", "v2"), 200, 1.0))
    await shop.run(60)
    assert not shop.lines()
    await shop.run(50)
    assert "only instance 10.0.0.10 (v2" in shop.text()


@pytest.mark.parametrize(("seed", "has_routes"), [(4, True), (408, True), (0, False)])
async def test_a_healthy_hour_has_no_incident(seed, has_routes):
    shop = Shop(seed, has_routes=has_routes)
    await live_healthy(shop, hours=1)
    assert not shop.warned


async def test_the_figure_counts_bursts_at_the_start_and_the_end():
    """An application in a crash loop can work for all the time in between."""
    shop = await usual_shop(rate=20.0)
    bursts = [(shop.now + 1, shop.now + 5.2), (shop.now + 20, shop.now + 24)]
    shop.faults["stock"].append(lambda call: (500, 0.0) if any(a <= call.at < b for a, b in bursts) else None)
    await shop.run(150)
    [percent] = re.findall(r"stock: ([\d.]+)% of requests failed", shop.text())
    assert 25 <= float(percent) <= 40, "8.2 of 25 seconds"
