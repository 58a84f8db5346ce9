"""Which containers get the rules for the addresses of their callers."""

from __future__ import annotations

import pytest

from meshd.features.docker.capture.containers import Container, workload_of
from meshd.features.docker.capture.redirect import container_rules


@pytest.mark.parametrize("mode", [None, "TPROXY", "REDIRECT", "NONE", "TPORXY"])
def test_only_redirect_hides_the_callers(mode):
    labels = {} if mode is None else {"sidecar.istio.io/interceptionMode": mode}
    workload = workload_of(Container(id="1", name="mail", labels=labels))
    for ipv6 in (False, True):
        assert ("NETMAP" in container_rules(workload, has_docker_dns=True, ipv6=ipv6).restore()) is (mode != "REDIRECT")
