"""What a sidecar and its agent tell each other."""

from __future__ import annotations

import pytest

from meshd.features.docker.capture.messages import InboundPorts, Peer, Policies


@pytest.mark.parametrize(
    ("ports", "policies"),
    [
        (InboundPorts(), Policies()),
        (InboundPorts(are_forwarded=True, exceptions=(80,)), Policies(allows_egress=True, is_strict=True)),
        (InboundPorts(are_plaintext=True), Policies(allows_egress=False, checks_callers=True, exceptions=(81,))),
    ],
)
def test_each_part_of_a_message_reads_only_its_own_words(ports, policies):
    message = b" ".join((ports.encode(), policies.encode(), b"xyz"))
    assert (InboundPorts.decode(message), Policies.decode(message)) == (ports, policies)


@pytest.mark.parametrize(("finds_ports", "ports"), [(True, [80, 81]), (False, [80])])
def test_the_ports_that_a_service_can_get(finds_ports, ports):
    peer = Peer(run="1", service="web", service_ports=(80,), excluded_ports=(82,), finds_ports=finds_ports)
    assert list(filter(peer.may_serve, (80, 81, 82, 15001, 40000))) == ports
