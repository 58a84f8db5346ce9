"""``ping`` follows the policy for egress. ``tests/docker/test_attributes.py`` uses a real kernel."""

from __future__ import annotations

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.features.docker.capture.kernel import Iptables
from meshd.features.docker.capture.messages import InboundPorts, Policies
from meshd.features.docker.capture.pings import ALL_ADDRESSES, DESTINATIONS, Pings, ping_destinations
from meshd.features.docker.programs.proxy import policies_of
from meshd.protocol.messages.docker import permissive_label
from tests.features.docker.fakes import FakeMachine
from tests.support.builders.documents import documents


@pytest.mark.parametrize(
    ("kind", "spec", "expected"),
    [
        ("Sidecar", "{}", Policies(allows_egress=True)),
        ("Sidecar", "{outboundTrafficPolicy: {mode: REGISTRY_ONLY}}", Policies(allows_egress=False)),
        ("AuthorizationPolicy", "{}", Policies(allows_egress=True, checks_callers=True)),
        (
            "PeerAuthentication",
            "{mtls: {mode: STRICT}}",
            Policies(allows_egress=True, is_strict=True, exceptions=(80,)),
        ),
    ],
)
def test_a_sidecar_tells_its_policies(kind, spec, expected):
    group = "networking" if kind == "Sidecar" else "security"
    text = f"{{apiVersion: {group}.istio.io/v1, kind: {kind}, metadata: {{name: a}}, spec: {spec}}}"
    snapshot = compile_snapshot(Mesh.of(documents(text)), ProxyAttributes(labels=(permissive_label(range(80, 81)),)))
    message = policies_of(snapshot).encode()
    assert (Policies.decode(message), InboundPorts.decode(message)) == (expected, InboundPorts())


@pytest.mark.parametrize(("message", "expected"), [(b"e", ALL_ADDRESSES), (b"r", {"10.0.0.2"}), (b"", {"10.0.0.2"})])
def test_only_a_sidecar_that_allows_egress_opens_other_hosts(message, expected):
    assert ping_destinations(Policies.decode(message), ["10.0.0.2"]) == expected


def test_the_set_gets_each_change_and_a_missing_module_is_reported(tmp_path):
    machine = FakeMachine(tmp_path)
    pings = Pings(machine)
    pings.install(Iptables(machine), has_ipv6=True)
    assert "--icmpv6-type 128 -m set --match-set meshd-pings6 dst -j RETURN" in machine.saved("ip6tables")
    for each in ("::/1", "10.0.0.2"):
        pings.allow(frozenset({each}))
    changes = [DESTINATIONS.change(each, is_added=each != "::/1") for each in ("10.0.0.2", "::/1")]
    assert [each.args[0] for each in machine.netlink.send.call_args_list[-2:]] == changes
    machine.failing = {"-restore"}
    pings.install(Iptables(machine), has_ipv6=False)
    assert "ip_set_hash_net" in pings.problem
