"""Istio 1.4's policies on Bookinfo, with the results that its task pages promise, and today's kinds that do the same."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

import pytest

from tests.features.up.demo.visitor import Browser, apply, shows_v2
from tests.support.builders.corpus import corpus_path
from tests.support.system.http import status_and_text
from tests.support.system.programs import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

POLICY = "istio-1.4.0/samples/bookinfo/policy"


def enforce(store: Path, name: str) -> None:
    """Copy a policy of the corpus into the store, unchanged."""
    shutil.copyfile(corpus_path(f"{POLICY}/{name}.yaml"), store / f"{name}.yaml")


@pytest.mark.corpus
@pytest.mark.parametrize("policy", ["mixer-rule-deny-label", "mixer-rule-deny-whitelist"])
@pytest.mark.sample(1)
def test_version_3_gets_no_ratings(url: str, store: Path, policy: str) -> None:
    """Denials, and white lists by attributes: jason sees version 2 of the reviews, everybody else version 3."""
    apply(store, "virtual-service-reviews-jason-v2-v3")
    enforce(store, policy)
    Browser(url).until(lambda page: (page.reviews, page.stars) == ("reviews-v3", "unavailable"), row=2)
    Browser(url, "jason").until(shows_v2, row=2)


@pytest.mark.corpus
def test_white_lists_of_addresses(url: str, store: Path) -> None:
    enforce(store, "mixer-rule-deny-ip")
    until(lambda: status_and_text(url)[0] == 403)
    assert status_and_text(url)[1] == "PERMISSION_DENIED:whitelistip.default:127.0.0.1 is not whitelisted"


@pytest.mark.corpus
def test_rate_limits(url: str, store: Path) -> None:
    """The product page twice in 5 seconds, and for one address 500 times a second."""
    enforce(store, "mixer-rule-productpage-ratelimit")
    until(lambda: status_and_text(url)[0] == 429)
    assert status_and_text(url)[1] == "RESOURCE_EXHAUSTED:Quota is exhausted for: requestcountquota"

    def two_in_a_new_window() -> bool:
        time.sleep(5.2)
        return [status_and_text(url)[0] for _ in range(3)] == [200, 200, 429]

    # On a busy machine, the three requests can fall into two windows.
    until(two_in_a_new_window, "the limit is not two requests")


CONTROL_HEADERS = """
apiVersion: meshd.dev/v1
kind: HeaderPolicy
metadata: {name: groups, namespace: istio-system}
spec:
  selector: {matchLabels: {istio: ingressgateway}}
  rules:
  - headers: {request: {remove: [user-group]}}
  - match: [{headers: {user: {exact: jason}}}]
    headers: {request: {set: {user-group: admin}}, response: {set: {user-group: "%REQ(user-group)%"}}}
  - match: [{headers: {user-group: {exact: admin}}}]
    rewrite: {uriRegexRewrite: {match: '^/productpage$', rewrite: /api/v1/products}}
"""


def test_headers_and_routes_are_controlled(url: str, store: Path) -> None:
    """Who calls decides about a header, and that about the path by which the gateway chooses the route."""
    (store / "headers.yaml").write_text(CONTROL_HEADERS)
    until(lambda: status_and_text(url, user="jason")[1].startswith("["))
    for headers in ({}, {"user-group": "admin"}):
        assert "<html" in status_and_text(url, **headers)[1]
