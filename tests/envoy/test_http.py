"""Applications that speak of single requests. Whether Envoy obeys them is seen in ``interop/test_envoy_agreement.py``."""

from __future__ import annotations

import pytest

from meshd.envoy.context import EnvoySockets, TranslationContext
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.http import (
    OVERRIDE_HEADERS,
    FilterChainContext,
    http_manager,
    restore_application_headers,
    save_application_headers,
)
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import Forward, RouteTable
from meshd.proxy.http.attempts import apply_header_overrides
from meshd.proxy.http.router import UNPLANNED


def test_what_meshd_obeys_is_kept_for_envoy() -> None:
    aside = [
        each["append"]["header"] for each in save_application_headers(Direction.OUTBOUND)["typed_config"]["mutations"]
    ]
    *back, end = restore_application_headers(Direction.OUTBOUND)["typed_config"]["mutations"]["request_mutations"]
    assert {each["key"]: each["value"] for each in aside} == {
        each["append"]["header"]["value"].removeprefix("%REQ(").removesuffix(")%"): f"%REQ({name})%"
        for each, name in zip(back, OVERRIDE_HEADERS, strict=True)
    }
    assert all(each["key"].startswith(end["remove_on_match"]["key_matcher"]["prefix"]) for each in aside)


def test_it_is_all_that_meshd_obeys() -> None:
    headers = Headers.of([(name.encode(), b"1") for name in OVERRIDE_HEADERS])
    apply_header_overrides(UNPLANNED, Forward(()), headers)
    assert list(headers.items()) == []


@pytest.mark.parametrize("direction", Direction)
def test_only_a_sidecar_s_own_application_is_heard(direction: Direction) -> None:
    terms = TranslationContext(EnvoySockets("/run/envoy"), pytest.fail, {"80": RouteTable("80", ())})
    made = http_manager(HttpManager("80"), "80", FilterChainContext("in", direction, ConnectionOrigin()), terms)[
        "typed_config"
    ]
    heard = direction is Direction.OUTBOUND
    assert (save_application_headers(Direction.OUTBOUND) == made["early_header_mutation_extensions"][-1]) is heard
    assert (restore_application_headers(Direction.OUTBOUND) == made["http_filters"][0]) is heard
