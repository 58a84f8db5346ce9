"""Admin pages of several workers as one."""

from __future__ import annotations

import json

from meshd.app.workers.pages import merge_json, merge_text

ONE = """\
outbound|80||a::10.0.0.1:80::rq_total::3
outbound|80||a::10.0.0.1:80::health_flags::healthy
outbound|80||a::10.0.0.1:80::weight::5
outbound|80||a::10.0.0.1:80::locality::here
outbound|80||b::no hosts
outbound|80||c::default_priority::max_connections::5
outbound|80||c::default_priority::cx_open::1
outbound|80||c::no hosts
"""
OTHER = """\
outbound|80||a::10.0.0.1:80::rq_total::4
outbound|80||a::10.0.0.1:80::health_flags::/failed_outlier_check
outbound|80||a::10.0.0.1:80::weight::5
outbound|80||a::10.0.0.1:80::locality::here
outbound|80||b::[::1]:80::rq_total::1
outbound|80||c::default_priority::max_connections::5
outbound|80||c::default_priority::cx_open::1
outbound|80||c::no hosts
"""


def test_text() -> None:
    assert merge_text([ONE, OTHER]).splitlines() == [
        "outbound|80||a::10.0.0.1:80::rq_total::7",
        "outbound|80||a::10.0.0.1:80::health_flags::/failed_outlier_check",
        "outbound|80||a::10.0.0.1:80::weight::5",
        "outbound|80||a::10.0.0.1:80::locality::here",
        "outbound|80||c::default_priority::max_connections::5",
        "outbound|80||c::default_priority::cx_open::1",
        "outbound|80||c::no hosts",
        "outbound|80||b::[::1]:80::rq_total::1",
    ]


def test_one_page_stays_as_it_is() -> None:
    assert merge_text([ONE]) == ONE


def test_json() -> None:
    def page(requests: int, *, healthy: bool, ejected: bool, more: tuple[str, ...] = ()) -> bytes:
        host = {"address": "10.0.0.1:80", "requests": requests, "healthy": healthy, "ejected": ejected, "weight": 5}
        others = [{"address": address, "requests": 1} for address in more]
        return json.dumps({"clusters": [{"name": "a", "active": 1, "hosts": [host, *others]}]}).encode()

    merged = merge_json(
        [page(3, healthy=True, ejected=False), page(4, healthy=False, ejected=True, more=("10.0.0.2:80",))]
    )
    assert merged == {
        "clusters": [
            {
                "name": "a",
                "active": 2,
                "hosts": [
                    {"address": "10.0.0.1:80", "requests": 7, "healthy": False, "ejected": True, "weight": 5},
                    {"address": "10.0.0.2:80", "requests": 1},
                ],
            }
        ]
    }


def test_each_health_flag_is_named_once() -> None:
    flags = ("/failed_outlier_check/failed_eds_health", "/failed_eds_health")
    assert merge_text(f"c::a::health_flags::{each}\n" for each in flags) == f"c::a::health_flags::{flags[0]}\n"
