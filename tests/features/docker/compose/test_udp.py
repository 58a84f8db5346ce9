from __future__ import annotations

import pytest

from meshd.features.docker.capture.containers import EXCLUDED_INBOUND, EXCLUDED_OUTBOUND
from meshd.features.docker.compose.project import read_project
from meshd.features.docker.compose.udp import find_flows
from tests.features.docker.compose.projects import values_of

OTHERS = {
    "plain": {"container_name": "Plain.Box", "networks": {"default": {"aliases": ["x"], "ipv4_address": "10.0.0.9"}}},
    "exposes": {"expose": ["7000-7001/udp", 80], "networks": {"default": {"ipv6_address": "fd00::9"}}},
    "publishes": {"ports": ["443:443", "443:443/udp"]},
}
DECLARED = {"exposes": "7000-7001/udp", "publishes": "443/udp"}


@pytest.mark.parametrize(
    ("settings", "outbound", "inbound"),
    [
        ({"environment": {"LOG": "udp://user:1@plain.box:5140/a"}}, "5140/udp", {"plain": "5140/udp"}),
        ({"command": ["--log=syslog+udp://logs.example.com:514"]}, "514/udp", {}),
        ({"command": ["--listen", "udp://:5140", "udp://0.0.0.0:5141"]}, None, {"app": "5140-5141/udp"}),
        ({"environment": {"STATSD_HOST": "x"}}, "8125/udp", {"plain": "8125/udp"}),
        ({"environment": {"STATSD_HOST": "x", "STATSD_PORT": 9125}}, "9125/udp", {"plain": "9125/udp"}),
        ({"environment": {"JVB_STUN_SERVERS": "a.example.com:443,b.example.com"}}, "443/udp,3478/udp", {}),
        ({"environment": {"FTLCONF_dns_upstreams": "plain#5335;192.0.2.1"}}, "5335/udp", {"plain": "5335/udp"}),
        ({"environment": {"PIHOLE_DNS_": "10.0.0.9"}}, None, {"plain": "53/udp"}),
        ({"dns": ["10.0.0.9", "192.0.2.1", "127.0.0.1"]}, None, {"plain": "53/udp"}),
        ({"depends_on": ["exposes", "publishes", "plain"]}, "7000-7001/udp", {}),
        ({"links": ["exposes:other"]}, "7000-7001/udp", {}),
        ({"command": "sh -c 'echo 1 | nc -u exposes 7001'"}, "7001/udp", {}),
        ({"command": "sh -c 'echo 1 >/dev/udp/plain/9000'"}, "9000/udp", {"plain": "9000/udp"}),
        ({"environment": {"GRAYLOG_HOST": "publishes"}}, "443/udp", {}),
        ({"environment": {"A_URL": "https://publishes:443", "B": "exposes:80", "USER": "publishes"}}, None, {}),
        ({"environment": {"STATSD_PREFIX": "my.app", "NTP_SERVER": "none", "STATSD_HOST": "127.0.0.1"}}, None, {}),
        ({"environment": {"JAEGER_ENDPOINT": "http://plain:14268/api", "DATA": "/var/exposes"}}, None, {}),
        ({"environment": {"STATSD_HOST": "app"}}, None, {}),
        ({"command": "send publishes:443"}, "443/udp", {}),
        ({"dns": ["FD00::9"]}, None, {"exposes": "53/udp,7000-7001/udp"}),
        ({"command": "statsd://plain:9 udp://a.example.com"}, "9/udp", {"plain": "9/udp"}),
        ({"environment": {"UDP_HOST": "plain", "LOG": "udp://plain:99999"}}, None, {}),
    ],
)
def test_the_settings_of_a_sender_open_both_sides(settings, outbound, inbound):
    services = {"app": settings, **OTHERS}
    assert values_of(EXCLUDED_OUTBOUND, services) == ({"app": outbound} if outbound else {})
    assert values_of(EXCLUDED_INBOUND, services) == DECLARED | inbound


def test_the_own_name_is_no_flow():
    project = read_project(b"services: {app: {expose: [9/udp], environment: {HOST: app}}}")
    assert not list(find_flows(project))
