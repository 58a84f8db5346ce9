"""When Envoy connects to a TCP server. ``tests/interop/test_envoy_policies.py`` compares the decisions."""

import pytest

from meshd.app.envoy.preview import snapshot_differences
from meshd.envoy.bootstrap import bootstrap
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.envoy.filters.admission import Admission, plan_admission
from meshd.envoy.filters.chain import network_filters
from meshd.envoy.sans import AcceptedIdentities, revoked_certificate_filters
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Peer
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    Authorization,
    AuthorizationPolicy,
    AuthorizationRule,
    ExternalAuthorization,
    Operation,
    Source,
    WatchedPolicy,
)
from meshd.protocol.snapshot.listener import FilterChain, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.snapshots import exact, policy

AT_PORT_25 = policy(AuthorizationRule(operations=(Operation(ports=(25,)),)))


def plan(spec, port=25, **fields):
    return plan_admission(network_filters([spec], pytest.fail), port=port, tls=True, **fields)


def expression(admission):
    state = admission.filters[0]["typed_config"]["on_downstream_tls_handshake"][-1]
    return state["format_string"]["text_format_source"]["inline_string"]


def test_a_denied_connection_gets_no_server():
    admission = plan(Authorization((AT_PORT_25,)), port=0)
    assert expression(admission) == "%CEL((destination.port == 25) ? 'denied' : '')%"
    assert admission.proxy_settings["upstream_connect_mode"] == "ON_DOWNSTREAM_TLS_HANDSHAKE"
    assert expression(plan(Authorization(allow=()))) == "%CEL(true ? 'denied' : '')%"


def test_a_banned_certificate_gets_no_server():
    guards = revoked_certificate_filters(AcceptedIdentities(serials=frozenset({10})))
    assert 'in [b"0a"]' in expression(plan_admission(guards, port=25, tls=True))


def test_rules_without_effect_change_nothing():
    watched = (WatchedPolicy("DENY", AT_PORT_25), WatchedPolicy("AUDIT", AT_PORT_25))
    assert plan(Authorization(watched=watched)) == plan(Authorization((AT_PORT_25,)), port=26) == Admission()


def test_an_authorizer_needs_the_first_byte_at_its_ports():
    authorizer = ExternalAuthorization("a", (AT_PORT_25,), grpc=True)
    assert plan(authorizer).waits_for_client
    assert plan(authorizer, port=26) == Admission()


@pytest.mark.parametrize("source", [Source(namespaces=exact("a")), Source(namespaces=exact("n" * 90))])
def test_an_authorizer_for_only_some_clients_needs_the_first_byte(source):
    authorizer = ExternalAuthorization("a", (policy(AuthorizationRule((source,))),), grpc=True)
    assert plan(authorizer) == Admission(connect_mode="ON_DOWNSTREAM_DATA", calls_authorizer=True)


@pytest.mark.parametrize("source", [Source(namespaces=exact("n" * 90)), Source(principals=exact("p" * 100_000))])
def test_rules_beyond_the_limits_of_cel_need_the_first_byte(source):
    assert plan(Authorization((policy(AuthorizationRule((source,))),))).waits_for_client


def test_envoy_selects_the_cluster_after_the_handshake():
    [layer] = bootstrap("a", Peer(), EnvoySockets("/run"), EnvoyLimits())["layered_runtime"]["layers"]
    assert layer["static_layer"]["envoy.reloadable_features.tcp_proxy_delay_route_selection"] is True


def test_a_long_rule_for_another_port_does_not_stall():
    elsewhere = AuthorizationRule((Source(namespaces=exact("n" * 90)),), (Operation(ports=(26,)),))
    here = AuthorizationRule((Source(namespaces=exact("a")),))
    assert not plan(Authorization(allow=(policy(elsewhere), policy(here)))).waits_for_client


def test_only_the_policy_that_stalls_is_reported():
    long = AuthorizationPolicy("long", (AuthorizationRule((Source(namespaces=exact("n" * 90)),)),))
    short = AuthorizationPolicy("short", (AuthorizationRule((Source(namespaces=exact("a")),)),))
    lists = AccessLists((AccessList("AccessList default/block", entries=("10.0.0.1",)),))
    chain = FilterChain("mail", filters=(lists, Authorization(allow=(long, short))), tcp=TcpProxy.to("c"))
    listener = Listener("mail", 25, Direction.GATEWAY, (chain,))
    snapshot = Snapshot(listeners=(listener,), clusters=(Cluster("c", Discovery.ENDPOINTS),))
    assert {difference.resource for difference in snapshot_differences(snapshot)} == {"long"}
