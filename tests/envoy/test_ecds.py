"""Which HTTP filters leave their listener, so that their changes reach open connections."""

from __future__ import annotations

import json

import attrs
import pytest

from meshd.envoy.context import EnvoySockets, TranslationContext
from meshd.envoy.ecds import FilterSeparator, disabled_filters
from meshd.envoy.listeners import listener
from meshd.envoy.resources import LISTENERS, discovery_response, encode_resource
from meshd.envoy.sans import AcceptedIdentities, revoked_certificate_filters
from meshd.envoy.values import extension, typed
from meshd.protocol.snapshot.envoy import EnvoyPatch
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import RouteTable

DISABLED = {"typed_per_filter_config": {"b": typed("envoy.config.route.v3.FilterConfig", disabled=True)}}
CONFIGURED = {"typed_per_filter_config": {"b": typed("envoy.config.route.v3.FilterConfig", config={})}}
FIRST = ["meshd.guard", "meshd.no_route"]
A, B, ROUTER = (extension(name, "Filter") for name in ("a", "b", "router"))


def chain(*filters, settings=(), **fields):
    settings = dict(settings) or {"rds": {"route_config_name": "shared"}}
    return {"filters": [extension("manager", "Manager", http_filters=[*filters, ROUTER], **settings)], **fields}


def separate(*chains, disabled=(), generation=0, others=()):
    """The separation, and the chains of its listener."""
    listeners = [{"name": "web", "filter_chains": chains}, *others]
    resources = {
        LISTENERS: discovery_response("listeners", [encode_resource("listeners", each) for each in listeners]),
        ("routes", "shared"): discovery_response("routes", [encode_resource("routes", {"name": "shared"})]),
    }
    separation = FilterSeparator(EnvoySockets("/run")).separate(resources, {"web": generation}, disabled)
    return separation, json.loads(separation.others[LISTENERS].body)["resources"][0]["filter_chains"]


def in_listener(filters):
    return [each["name"] for each in filters if "typed_config" in each]


def table_name(*chains, **options):
    return separate(*chains, **options)[0].chains[0].table_name


@pytest.mark.parametrize(
    ("apply_to", "value", "expected"),
    [
        ("HTTP_ROUTE", DISABLED, ["b", "router"]),
        ("ROUTE_CONFIGURATION", {"virtual_hosts": [{"routes": [DISABLED]}]}, ["b", "router"]),
        ("HTTP_ROUTE", CONFIGURED, ["router"]),
    ],
)
def test_a_filter_that_a_route_disables_stays_in_its_listener(apply_to, value, expected):
    disabled = disabled_filters([EnvoyPatch("EnvoyFilter a/b", "", apply_to, "MERGE", json.dumps(value))])
    _, (result,) = separate(chain(A, B), disabled=disabled)
    assert in_listener(result["filters"][0]["typed_config"]["http_filters"]) == [*FIRST, *expected]


def test_a_new_generation_keeps_the_metadata_of_a_patch():
    _, (result,) = separate(chain(metadata={"filter_metadata": {"team": {"name": "shop"}}}), generation=1)
    assert [*result["metadata"]["filter_metadata"].values()] == [{"name": "shop"}, {"generation": 1}]


def test_each_chain_has_its_own_table():
    servers = [chain(A, name="same", filter_chain_match={"server_names": [host]}) for host in "ab"]
    separation, _ = separate(*servers)
    assert len({each.table_name for each in separation.chains}) == 2
    assert ("routes", "shared") not in separation.others
    outbound = {"name": "outbound", "filter_chains": [chain(A)]}
    assert ("routes", "shared") in separate(*servers, others=[outbound])[0].others


def test_open_connections_get_new_routes_only_if_their_listener_has_the_same_protection():
    def with_tls(**settings):
        return chain(A, transport_socket=extension("tls", "Tls", **settings))

    assert table_name(chain(A)) == table_name(chain(A, B))
    assert table_name(with_tls()) == table_name(with_tls(session_timeout="1s"))
    assert table_name(with_tls()) != table_name(with_tls(require_client_certificate=True))
    checked = chain(A)
    checked["filters"].insert(0, extension("rbac", "Rbac"))
    assert table_name(checked) != table_name(chain(A))
    checked["filters"][:1] = revoked_certificate_filters(AcceptedIdentities(serials=frozenset([7])))
    assert table_name(checked) == table_name(chain(A))
    assert table_name(chain(B), disabled="b") != table_name(chain(extension("b", "Filter", rules=1)), disabled="b")


def test_an_upgrade_with_its_own_filters_uses_the_slots():
    settings = {"rds": {"route_config_name": "shared"}, "upgrade_configs": [{"filters": [A, B, ROUTER]}]}
    _, (result,) = separate(chain(A, settings=settings))
    manager = result["filters"][0]["typed_config"]
    assert manager["upgrade_configs"][0]["filters"] == [*manager["http_filters"][:-1], B, ROUTER]


def test_the_routes_of_a_patch_leave_the_listener():
    host = {"name": "own", "domains": ["*"], "routes": [{"match": {"prefix": "/"}}]}
    separation, (result,) = separate(chain(A, settings={"routeConfig": {"virtualHosts": [host]}}))
    assert result["filters"][0]["typed_config"].keys() == {"@type", "http_filters", "rds"}
    assert json.loads(separation.chains[0].table.fields) == {"virtualHosts": [host]}


@pytest.mark.parametrize(
    ("change", "keeps_table"),
    [
        ({"certificate": "other"}, True),
        ({"minimum_version": "TLSv1_3"}, True),
        ({"validation": "other"}, False),
        ({"subject_alt_names": ("a.example",)}, False),
        ({"certificate_hashes": ("ab" * 32,)}, False),
    ],
)
def test_the_settings_for_client_certificates_are_a_part_of_a_chain(change, keeps_table):
    def name_with(tls):
        server = FilterChain("server", tls=tls, http=HttpManager("shared"))
        context = TranslationContext(EnvoySockets("/run"), print, tables={"shared": RouteTable("shared", ())})
        spec = Listener("web", direction=Direction.GATEWAY, port=443, chains=(server,))
        return table_name(*listener(spec, "", 443, context)["filter_chains"])

    tls = DownstreamTls("site", "roots")
    assert (name_with(tls) == name_with(attrs.evolve(tls, **change))) is keeps_table
