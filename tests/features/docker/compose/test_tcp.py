"""A service that stays outside the mesh keeps the calls that its settings show."""

from __future__ import annotations

import pytest

from meshd.protocol.messages.docker import PERMISSIVE_PORTS
from tests.features.docker.compose.projects import override_of, values_of

VPN = {"devices": ["/dev/net/tun"]}
FIXED = {"networks": {"default": {"ipv4_address": "10.0.0.2"}}}


@pytest.mark.parametrize(
    ("caller", "db", "ports"),
    [
        ({"environment": {"URL": "postgresql+asyncpg://a:b@db/x"}, "depends_on": ["db"]}, {}, "5432"),
        ({"environment": {"DB_HOST": "db", "DB_PORT": 7}}, {"expose": [8]}, "7"),
        ({"command": "run --server db:9"}, {"ports": ["1:80"]}, "9,80"),
        ({"depends_on": ["db"]}, {"expose": [8, "9/udp"]}, "8"),
        ({"depends_on": ["db"]}, {"expose": ["1-200"]}, "*"),
        ({"links": ["db:other"]}, {}, "*"),
        ({"environment": {"DB_HOST": "db"}}, {"expose": [8]}, "8"),
        ({"environment": {"STATSD_HOST": "db", "URL": "http://db"}}, {}, "80"),
        ({"environment": {"DB_USER": "db", "DB_PORT": 7}}, {}, None),
        ({"environment": {"DB_URL": "http://db", "DB_PORT": 7}}, {}, "80"),
        ({"depends_on": ["db"]}, VPN, None),
        ({"command": "--listen http://:80"}, {}, None),
        ({"depends_on": ["db"]}, {"network_mode": "bridge"}, None),
        ({"environment": {"USER": "db"}}, {}, None),
        ({"environment": {"STATSD_HOST": "db"}, "depends_on": ["db"]}, {}, None),
        ({"depends_on": ["db"]}, {"networks": ["back"]}, None),
        ({"depends_on": ["db"], "network_mode": ""}, {}, None),
        ({"depends_on": ["db"], "network_mode": "host"}, FIXED, None),
        ({"environment": {"URL": "redis://10.0.0.2"}, "network_mode": "host"}, FIXED, "6379"),
    ],
)
def test_only_the_called_ports_are_opened_with_a_warning(caller, db, ports):
    services = {"vpn": VPN, "app": {"network_mode": "service:vpn"} | caller, "db": db, "other": {}}
    assert values_of(PERMISSIVE_PORTS, services) == ({"db": ports} if ports else {})
    override = override_of(services)
    assert any(each.startswith("db accepts callers without") for each in override.warnings) == bool(ports)
    assert any("at all ports" in each for each in override.warnings) == (ports == "*")
    assert ("name it in `expose`" in override.text) == (ports == "*" and not db)
    assert override_of(services | {"db": db | {"labels": {PERMISSIVE_PORTS: ports or ""}}}) == override


@pytest.mark.parametrize("db", [{"expose": ["1-200"]}, {"expose": [200], "ports": ["1-128:1-128"]}])
def test_the_warning_says_that_too_many_ports_open_all(db):
    warnings = override_of({"vpn": VPN | {"depends_on": ["db"]}, "db": db}).warnings
    assert any(each.startswith("db accepts callers without mutual TLS at all ports") for each in warnings)
