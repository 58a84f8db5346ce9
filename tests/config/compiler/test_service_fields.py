"""Each field of a Kubernetes Service has its effect, or is reported."""

import json

import attrs
import pytest

from meshd.config.documents.source import read_entries
from meshd.config.kinds.kubernetes import Service
from meshd.config.model.discovery.services import from_kubernetes
from tests.support.builders.compiled import cluster, compiled
from tests.support.builders.documents import LOADER
from tests.support.builders.resources import resource

WEB = "outbound|80||web.default.svc.cluster.local"
BASE = {"ports": [{"port": 80}], "externalName": "a.example.com"}
VALUES = {
    "ports": [{"port": 81}],
    "selector": {"app": "web"},
    "clusterIP": "None",
    "clusterIPs": ["10.96.0.9"],
    "type": "ExternalName",
    "internalTrafficPolicy": "Local",
    "trafficDistribution": "PreferClose",
    "sessionAffinity": "ClientIP",
    "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 60}},
    "allocateLoadBalancerNodePorts": True,
    "externalTrafficPolicy": "Local",
    "healthCheckNodePort": 30000,
    "ipFamilies": ["IPv6"],
    "ipFamily": "IPv6",
    "ipFamilyPolicy": "RequireDualStack",
    "loadBalancerClass": "example.com/lb",
    "loadBalancerIP": "192.0.2.1",
    "loadBalancerSourceRanges": ["192.0.2.0/24"],
    "topologyKeys": ["*"],
}
READ_ELSEWHERE = {"externalName", "externalIPs", "publishNotReadyAddresses"}
"""They need another field, a network gateway or endpoints. The tests of those cover them."""


def read(**fields):
    (entry,) = read_entries(LOADER, resource("Service", "web", json.dumps(BASE | fields)).encode(), "web.yaml")
    return from_kubernetes(entry.document), entry.findings


@pytest.mark.parametrize("name", sorted({*attrs.fields_dict(Service), *Service.IRRELEVANT} - READ_ELSEWHERE))
def test_a_field_changes_the_service_or_has_a_finding_with_the_reason(name):
    service, findings = read(**{name: VALUES[name]})
    is_reported = any("has no effect: " in finding.message for finding in findings)
    assert (service != read()[0]) != is_reported


@pytest.mark.parametrize(
    ("fields", "policy", "is_hashed"),
    [
        ({}, None, True),
        ({"sessionAffinity": "None"}, None, False),
        ({"clusterIP": "None"}, None, False),
        ({}, {"loadBalancer": {"localityLbSetting": {"enabled": False}}}, True),
        ({}, {"portLevelSettings": [{"port": {"number": 80}, "tls": {"mode": "DISABLE"}}]}, True),
        ({}, {"loadBalancer": {"simple": "LEAST_REQUEST"}}, False),
        ({}, {"loadBalancer": {"consistentHash": {"httpHeaderName": "user"}}}, False),
    ],
)
def test_session_affinity_applies_unless_a_rule_chooses_an_algorithm(fields, policy, is_hashed):
    spec = {"ports": [{"port": 80, "name": "http"}], "sessionAffinity": "ClientIP"} | fields
    rule = {"host": "web", "trafficPolicy": policy, "subsets": [{"name": "v1", "labels": {"version": "v1"}}]}
    snapshot = compiled(
        resource("Service", "web", json.dumps(spec)) + resource("DestinationRule", "web", json.dumps(rule))
    )
    for name in (WEB, WEB.replace("||", "|v1|")):
        hashing = cluster(snapshot, name).hashing
        assert (hashing is not None and hashing.source) is is_hashed
