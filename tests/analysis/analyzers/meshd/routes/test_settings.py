"""Timeouts, retries and faults that get in each other's way."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.routes.settings import check_route_headers, check_route_shares, check_route_timing
from tests.support.builders.analyzers import codes, lines, rule, virtual_service
from tests.support.builders.resources import document

TO = "route: [{destination: {host: a}}]"


def of(fields: str, *others: str) -> list[str]:
    return lines(check_route_timing, virtual_service(f"{TO}, {fields}"), *others)


def test_a_try_as_long_as_the_whole() -> None:
    [line] = of("timeout: 5s, retries: {attempts: 3, perTryTimeout: 5s}")
    assert line.startswith("MD0018 7:")
    assert "so there is never a second attempt after a timeout; set a timeout longer than 20s" in line


def test_more_tries_than_fit() -> None:
    [line] = of("timeout: 5s, retries: {attempts: 3, perTryTimeout: 2s}")
    assert "3 retries of 2s each do not fit into the route's timeout 5s: if attempts time out, only 2 can begin" in line


@pytest.mark.parametrize(
    "fields",
    [
        "timeout: 7s, retries: {attempts: 3, perTryTimeout: 2s}",
        "timeout: 5s, retries: {attempts: 3}",
        "timeout: 5s, retries: {attempts: 0}",
        "retries: {attempts: 3, perTryTimeout: 2s}",
        # Without attempts there are none.
        "timeout: 5s, retries: {perTryTimeout: 6s}",
    ],
)
def test_tries_that_fit(fields: str) -> None:
    assert of(fields) == []


def test_retrying_what_may_have_been_done() -> None:
    match = "match: [{method: {exact: POST}}]"
    [line] = of(f"{match}, retries: {{attempts: 2, retryOn: 'connect-failure,5xx'}}")
    assert line.startswith("MD0019 7:")
    assert "a POST that failed with 5xx may have taken effect" in line


@pytest.mark.parametrize(
    "fields",
    [
        "match: [{method: {exact: POST}}], retries: {attempts: 2, retryOn: connect-failure}",
        "match: [{method: {exact: POST}}], retries: {attempts: 2}",
        "match: [{method: {exact: GET}}], retries: {attempts: 2, retryOn: 5xx}",
        "match: [{method: {exact: POST}}, {method: {exact: GET}}], retries: {attempts: 2, retryOn: 5xx}",
        "match: [{method: {exact: POST}}, {uri: {exact: /a}}], retries: {attempts: 2, retryOn: 5xx}",
        "retries: {attempts: 2, retryOn: 5xx}",
    ],
)
def test_retrying_what_is_safe_or_not_known(fields: str) -> None:
    assert of(fields) == []


@pytest.mark.parametrize(
    ("fault", "why"),
    [
        ("{abort: {httpStatus: 503, percentage: {value: 100}}}", "gets 503 and reaches no server"),
        ("{delay: {fixedDelay: 5s, percentage: {value: 100}}}", "waits 5s"),
        ("{delay: {fixedDelay: 5s, percent: 100}}", "waits 5s"),
    ],
)
def test_a_fault_for_everyone(fault: str, why: str) -> None:
    [line] = of(f"fault: {fault}")
    assert line.startswith("MD0020 7:")
    assert why in line


@pytest.mark.parametrize(
    "fields",
    [
        "fault: {abort: {httpStatus: 503, percentage: {value: 99.9}}}",
        "fault: {delay: {fixedDelay: 5s}}",
        "fault: {abort: {httpStatus: 503, percentage: {value: 100}}}, match: [{headers: {end-user: {exact: jason}}}]",
        "fault: {delay: {fixedDelay: 5s, percentage: {value: 100}}}, match: [{sourceLabels: {app: b}}]",
    ],
)
def test_a_fault_for_some(fields: str) -> None:
    assert of(fields) == []


def test_timeout_and_retries_are_not_for_the_rules_own_fault() -> None:
    [line] = of("timeout: 3s, retries: {attempts: 1}, fault: {abort: {httpStatus: 500, percentage: {value: 1}}}")
    assert line.startswith("MD0021 7:")
    assert "aborts of the same rule are not retried" in line
    [line] = of("timeout: 3s, retries: {attempts: 1}, fault: {delay: {fixedDelay: 3s, percentage: {value: 1}}}")
    assert "does not include the rule's own delay of 3s" in line
    assert of("timeout: 3s, retries: {attempts: 1}, fault: {delay: {fixedDelay: 1s, percentage: {value: 1}}}") == []


POOL = "{connectionPool: {tcp: {connectTimeout: 10s}}}"


def test_connecting_takes_longer_than_the_request_may() -> None:
    [line] = of("timeout: 3s", rule(f"{{host: a, trafficPolicy: {POOL}}}"))
    assert line.startswith("MD0022 7:")
    assert "connecting to a.default.svc.cluster.local may take 10s" in line


@pytest.mark.parametrize(
    ("fields", "spec"),
    [
        ("timeout: 11s", f"{{host: a, trafficPolicy: {POOL}}}"),
        ("timeout: 3s, retries: {attempts: 0}", f"{{host: a, trafficPolicy: {POOL}}}"),
        ("timeout: 3s, retries: {perTryTimeout: 1s}", f"{{host: a, trafficPolicy: {POOL}}}"),
        ("timeout: 3s", f"{{host: b, trafficPolicy: {POOL}}}"),
        ("timeout: 3s", "{host: a, trafficPolicy: {tls: {mode: DISABLE}}}"),
        ("name: r", f"{{host: a, trafficPolicy: {POOL}}}"),
    ],
)
def test_connecting_in_time(fields: str, spec: str) -> None:
    assert of(fields, rule(spec)) == []


def test_nothing_to_say() -> None:
    assert codes(check_route_timing, virtual_service(TO)) == []


TWO = "route: [{destination: {host: a}, headers: {request: {set: {%s: v}}}}, {destination: {host: b}, weight: 1}]"


@pytest.mark.parametrize("name", ["Connection", "transfer-encoding", "content-length"])
def test_removing_what_each_proxy_writes_anew(name: str) -> None:
    [line] = lines(check_route_headers, virtual_service(f"{TO}, headers: {{response: {{remove: [x, {name}]}}}}"))
    assert line.startswith("MD0026 7:")
    assert f"removing {name} has no effect" in line


def test_the_host_of_one_of_several() -> None:
    [line] = lines(check_route_headers, virtual_service(TWO % "Host"))
    assert line.startswith("MD0026 7:")
    assert "a route can only set one host for all destinations" in line


def test_what_the_route_sets_as_well() -> None:
    route = (TWO % "x-a") + ", headers: {request: {set: {X-A: w}}}"
    [line] = lines(check_route_headers, virtual_service(route))
    assert "the route also sets x-a" in line


@pytest.mark.parametrize(
    "fields",
    [
        f"{TO}, headers: {{request: {{set: {{x: v}}, remove: [y]}}}}",
        "route: [{destination: {host: a}, headers: {request: {set: {Host: v}}}}]",
        TWO % "x-a",
        TO,
    ],
)
def test_edits_that_work(fields: str) -> None:
    assert codes(check_route_headers, virtual_service(fields)) == []


ENTRY = document(
    "ServiceEntry",
    "{hosts: [api.example.com], ports: [{number: 443, name: https, protocol: HTTPS}], resolution: DNS}",
    name="entry",
)
OUT = "route: [{destination: {host: api.example.com}}]"


def test_a_host_of_somebody_else() -> None:
    [line] = lines(check_route_headers, virtual_service(OUT, hosts="shop.example.org"), ENTRY)
    assert line.startswith("MD0027 7:")
    assert "with the Host header of the caller (shop.example.org)" in line
    assert "add rewrite: {authority: api.example.com}" in line


@pytest.mark.parametrize(
    ("route", "hosts"),
    [
        (OUT, "api.example.com"),
        (OUT, "'*.example.com'"),
        (f"{OUT}, rewrite: {{authority: api.example.com}}", "shop.example.org"),
        (f"{OUT}, headers: {{request: {{set: {{host: api.example.com}}}}}}", "shop.example.org"),
        (TO, "shop.example.org"),
    ],
)
def test_a_host_that_is_right(route: str, hosts: str) -> None:
    assert codes(check_route_headers, virtual_service(route, hosts=hosts), ENTRY) == []


@pytest.mark.parametrize(
    ("origins", "why"),
    [
        ("allowOrigins: [{exact: '*'}]", "every website"),
        ("allowOrigins: [{regex: '.*'}]", "every website"),
        ("allowOrigins: [{prefix: 'https://'}]", "every website"),
        ("allowOrigin: ['*']", "every website"),
        ("allowOrigins: [{prefix: 'https://a.example'}]", '"https://a.example.evil.example"'),
        (r"allowOrigins: [{regex: 'https://.*example\.com'}]", "matches similar hosts"),
        ("allowOrigins: [{regex: 'https://(a|b).example.com'}]", "matches similar hosts"),
    ],
)
def test_origins_let_in_too_freely(origins: str, why: str) -> None:
    [line] = lines(check_route_headers, virtual_service(f"{TO}, corsPolicy: {{{origins}, allowCredentials: true}}"))
    assert line.startswith("MD0028 7:")
    assert why in line


@pytest.mark.parametrize(
    "policy",
    [
        "{allowOrigins: [{exact: '*'}]}",
        "{allowOrigins: [{exact: 'https://a.example'}], allowCredentials: true}",
        "{allowOrigins: [{prefix: 'https://a.example:8443'}], allowCredentials: true}",
        r"{allowOrigins: [{regex: 'https://(.*\.)?a\.example'}], allowCredentials: true}",
    ],
)
def test_origins_that_are_meant(policy: str) -> None:
    assert codes(check_route_headers, virtual_service(f"{TO}, corsPolicy: {policy}")) == []


def weighted(*weights: int | None) -> str:
    each = [
        f"{{destination: {{host: h{at}}}{'' if weight is None else f', weight: {weight}'}}}"
        for at, weight in enumerate(weights)
    ]
    return f"route: [{', '.join(each)}]"


@pytest.mark.parametrize("kind", ["http", "tcp", "tls"])
def test_weights_that_are_no_percentages(kind: str) -> None:
    match = "match: [{sniHosts: [a]}], " if kind == "tls" else ""
    [line] = lines(check_route_shares, virtual_service(match + weighted(80, 10), kind=kind))
    assert line.startswith("MD0023 7:")
    assert "the sum of the weights is 90, not 100; the real shares are 88.9%, 11.1%" in line


@pytest.mark.parametrize("weights", [(80, 20), (100, 0), (3, 1), (None,), (100,), (0, 0)])
def test_weights_that_are_fine(weights: tuple[int | None, ...]) -> None:
    assert lines(check_route_shares, virtual_service(weighted(*weights))) == []


@pytest.mark.parametrize("weight", [0, 50])
def test_the_weight_of_the_only_destination(weight: int) -> None:
    [line] = lines(check_route_shares, virtual_service(weighted(weight)))
    assert line.startswith("MD0024 7:")
    assert f"whatever its weight ({weight})" in line


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ("mirror: {host: b}, mirrorPercentage: {value: 0}", "this mirrors 0 %"),
        ("mirror: {host: b}, mirrorPercent: 0", "this mirrors 0 %"),
        ("mirrors: [{destination: {host: b}, percentage: {value: 0}}]", "this mirrors 0 %"),
        ("mirrorPercentage: {value: 10}", "mirrorPercentage has no effect without mirror"),
        ("mirrors: [{destination: {host: b}}], mirrorPercentage: {value: 10}", "in mirrors, each entry has its own"),
        ("mirror: {host: a}", "gets each request twice"),
    ],
)
def test_mirrors_without_effect(fields: str, why: str) -> None:
    [line] = lines(check_route_shares, virtual_service(f"{TO}, {fields}"))
    assert line.startswith("MD0025 7:")
    assert why in line


@pytest.mark.parametrize(
    "fields",
    [
        "mirror: {host: b}",
        "mirror: {host: b}, mirrorPercentage: {value: 0.5}",
        "mirrors: [{destination: {host: a, subset: v2}, percentage: {value: 5}}]",
    ],
)
def test_mirrors_that_are_fine(fields: str) -> None:
    assert lines(check_route_shares, virtual_service(f"{TO}, {fields}")) == []
