"""Which HTTP filters leave their listener, so that their changes reach open connections."""

from __future__ import annotations

import json

import pytest

from meshd.envoy.context import EnvoySockets
from meshd.envoy.ecds import disabled_filters, with_separate_filters
from meshd.envoy.resources import LISTENERS, discovery_response, encode_resource
from meshd.envoy.values import extension, typed
from meshd.protocol.snapshot.envoy import EnvoyPatch

DISABLED = {"typed_per_filter_config": {"b": typed("envoy.config.route.v3.FilterConfig", disabled=True)}}
CONFIGURED = {"typed_per_filter_config": {"b": typed("envoy.config.route.v3.FilterConfig", config={})}}


@pytest.mark.parametrize(
    ("apply_to", "value", "expected"),
    [
        ("HTTP_ROUTE", DISABLED, ["b", "router"]),
        ("ROUTE_CONFIGURATION", {"virtual_hosts": [{"routes": [DISABLED]}]}, ["b", "router"]),
        ("HTTP_ROUTE", CONFIGURED, ["router"]),
    ],
)
def test_a_filter_that_a_route_disables_stays_in_its_listener(apply_to, value, expected):
    manager = extension("manager", "Manager", http_filters=[extension(name, "Filter") for name in ("a", "b", "router")])
    listener = {"name": "web", "filter_chains": [{"filters": [manager]}]}
    listeners = discovery_response("listeners", [encode_resource("listeners", listener)])
    disabled = disabled_filters([EnvoyPatch("EnvoyFilter a/b", "", apply_to, "MERGE", json.dumps(value))])

    resources = with_separate_filters(listeners, {"web": 0}, EnvoySockets("/run"), disabled)

    (listener,) = json.loads(resources[LISTENERS].body)["resources"]
    filters = listener["filter_chains"][0]["filters"][0]["typed_config"]["http_filters"]
    assert [each["name"] for each in filters if "typed_config" in each] == expected


def test_a_new_generation_keeps_the_metadata_of_a_patch():
    manager = extension("manager", "Manager", http_filters=[extension("router", "Filter")])
    chain = {"filters": [manager], "metadata": {"filter_metadata": {"team": {"name": "shop"}}}}
    listeners = discovery_response(
        "listeners", [encode_resource("listeners", {"name": "web", "filter_chains": [chain]})]
    )
    result = with_separate_filters(listeners, {"web": 1}, EnvoySockets("/run"), ())
    (listener,) = json.loads(result[LISTENERS].body)["resources"]
    metadata = listener["filter_chains"][0]["metadata"]["filter_metadata"]
    assert [*metadata.values()] == [{"name": "shop"}, {"generation": 1}]
