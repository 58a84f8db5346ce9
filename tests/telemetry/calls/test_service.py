"""The called service in the names that proxies use."""

from __future__ import annotations

import pytest

from meshd.telemetry.calls.service import called_service, other_host

HOST = "reviews.default.svc.cluster.local"


@pytest.mark.parametrize(
    ("name", "service"),
    [
        (f"outbound_.80_._.{HOST}", (HOST, 80)),
        (f"outbound_.9080_.v1_.{HOST}", (HOST, 9080)),
        (f"outbound|9080|v1|{HOST}", (HOST, 9080)),
        ("inbound|9080||", None),
        (f"inbound_.80_._.{HOST}", None),
        (f"outbound_.x_._.{HOST}", None),
        ("outbound_.80_._.", None),
        (HOST, None),
        ("", None),
    ],
)
def test_the_service_of_a_name(name: str, service: tuple[str, int] | None) -> None:
    assert called_service(name) == service


@pytest.mark.parametrize(
    ("host", "other"),
    [
        (HOST, ""),
        ("reviews", ""),
        ("reviews.default", ""),
        ("", ""),
        ("review", "review"),
        ("example.com", "example.com"),
    ],
)
def test_a_host_that_is_not_a_name_of_the_service(host: str, other: str) -> None:
    assert other_host(host, HOST) == other
