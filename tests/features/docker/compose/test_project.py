from __future__ import annotations

import json

import pytest
import yaml

from meshd.errors import ConfigError
from meshd.features.docker.compose.project import PortRange, join_ranges, read_project

COMPOSE_1 = """
services:
  web:
    command: send statsd:8125
    depends_on: [db]
    devices: ["/dev/net/tun:/dev/net/tun"]
    dns: 10.0.0.2
    environment: [A=b=c]
    expose: [8, 100-102/udp]
    labels: [plain, a=true]
    ports: [{published: 8080, target: 80}, "127.0.0.1:5000:5001/udp", "[::1]:8000-8010:81", 9000]
"""
COMPOSE_5 = """
name: shop
services:
  web:
    command: [send, "statsd:8125"]
    depends_on: {db: {condition: service_started, required: true}}
    devices: [{source: /dev/net/tun, target: /dev/net/tun, permissions: rwm}]
    dns: [10.0.0.2]
    entrypoint: null
    environment: {A: b=c}
    expose: ["8", 100-102/udp]
    labels: {plain: "", a: true}
    networks: {default: null}
    ports:
      - {mode: ingress, target: 80, published: "8080", protocol: tcp}
      - {mode: ingress, host_ip: 127.0.0.1, target: 5001, published: "5000", protocol: udp}
      - {mode: ingress, host_ip: "::1", target: 81, published: 8000-8010, protocol: tcp}
      - {mode: ingress, target: 9000, protocol: tcp}
"""


def test_all_versions_and_formats_give_the_same_project():
    as_json = json.dumps(yaml.safe_load(COMPOSE_5), indent=2)
    project = read_project(COMPOSE_5.encode())
    assert list(map(str, project.services["web"].published)) == ["80/tcp", "5001/udp", "81/tcp", "9000/tcp"]
    # PowerShell writes UTF-16.
    for source in (COMPOSE_1.encode(), as_json.encode(), COMPOSE_5.encode("utf-16")):
        assert read_project(source) == project


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "give `docker run` the flag -i"),
        ("hunter2", "expected one Compose project"),
        ("services: {}", "expected one Compose project"),
        ("services: {a: {}}\n---\nservices: {b: {}}", "expected one Compose project"),
        ("services:\n  a: *hunter2", "line 2 is not valid"),
        ("services: [hunter2]", "services: expected a mapping"),
        ('services: {"a\\e": hunter2}', r"services.a\\x1b: expected a mapping"),
        ("services: {a: {networks: {b: hunter2}}}", "services.a.networks: expected a mapping"),
        ("services: {a: {ports: ['80:${hunter2}']}}", "services.a.ports: expected ports"),
        ("services: {a: {ports: [{published: 80}]}}", "services.a.ports: expected ports"),
        ("services: {a: {ports: [65536]}}", "services.a.ports: expected ports"),
        ("services: {a: {ports: [9-8]}}", "services.a.ports: expected ports"),
    ],
)
def test_an_error_names_the_place_and_quotes_no_value(text, message):
    with pytest.raises(ConfigError, match=message) as raised:
        read_project(text.encode())
    assert "hunter2" not in str(raised.value)


def test_ranges_are_joined_for_each_protocol():
    ranges = [PortRange(3, 3, "udp"), PortRange(1, 9), PortRange(1, 2, "udp"), PortRange(2, 3), PortRange(5, 5, "udp")]
    assert list(map(str, join_ranges(ranges))) == ["1-3/udp", "1-9", "5/udp"]
