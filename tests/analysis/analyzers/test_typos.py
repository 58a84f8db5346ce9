"""Only a typo makes a name mean another one."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.typos import Names

KNOWN = Names(["frontend", "web", "api-v1", "db-rw", "prometheus-operator", "my-shop", "app", "oauth", "eu-use1"])


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        *((each, "frontend") for each in ("frontnd", "fronteend", "fronetnd", "frontent", "Frontend")),
        ("wbe", "web"),
        ("my-shopp", "my-shop"),
        ("my_shop", "my-shop"),
        ("Prometheus_operatr", "prometheus-operator"),
        *(
            (each, "")
            for each in (
                "frontend",
                "frontend2",
                "api-v2",
                "db-ro",
                "prometheus-operated",
                "api",
                "auth",
                "eu-usw1",
                "",
            )
        ),
    ],
)
def test_misspellings(written, meant):
    assert KNOWN.misspelt_as(written) == meant
