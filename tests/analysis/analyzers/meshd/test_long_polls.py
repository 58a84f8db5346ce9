"""The annotation for long polls."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.istio.annotations import invalid_annotations
from meshd.analysis.analyzers.meshd.long_polls import unused_long_polls
from tests.support.builders.analyzers import deployment, istio, namespace, pod, service, sorted_findings

VALID = "annotations: {meshd.dev/long-polls: '/poll,/events'}"
INVALID = "annotations: {meshd.dev/long-polls: poll}"
PORT = "{port: 80, name: http}"
ENTRY = "{hosts: [a.test], ports: [{number: 80, name: http, protocol: HTTP}], resolution: DNS}"
ROUTES = "{hosts: [s], http: [{route: [{destination: {host: s}}]}]}"


@pytest.mark.parametrize(
    ("source", "codes"),
    [
        (service("s", PORT, metadata=VALID), []),
        (istio("ServiceEntry", "s", ENTRY, metadata=VALID), []),
        (deployment("d", "a: b"), []),
        (pod("p", "gateway.istio.io/managed: a", metadata=VALID), []),
        (service("s", PORT, metadata=INVALID), ["IST0125"]),
        (istio("ServiceEntry", "s", ENTRY, metadata=INVALID), ["IST0125"]),
        (pod("p", metadata=VALID), ["IST0107"]),
        (deployment("d", "a: b", pod_metadata=VALID), ["IST0107"]),
        (deployment("d", "a: b").replace("namespace: default}", f"{VALID}}}", 1), ["IST0107"]),
        (istio("VirtualService", "s", ROUTES, metadata=VALID), ["IST0107"]),
        (namespace("shop", annotations="meshd.dev/long-polls: /poll"), ["IST0107"]),
    ],
)
def test_only_an_annotation_without_effect_has_a_finding(source, codes):
    assert [each.code for each in sorted_findings(unused_long_polls, source)] == codes
    assert not sorted_findings(invalid_annotations, source)
