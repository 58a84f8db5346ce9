"""Names and paths of all kinds have no control characters, and a refused resource opens nothing."""

import pytest

from meshd.config.documents.source import read_entries
from tests.support.builders.documents import LOADER
from tests.support.builders.resources import resource


def read(kind, spec):
    (entry,) = read_entries(LOADER, resource(kind, "a", spec), "a.yaml")
    return entry


@pytest.mark.parametrize("character", [r"\n", r"\0", r"\x7f", r"\u2028"])
@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        ("DestinationRule", '{host: a, trafficPolicy: {tls: {mode: SIMPLE, caCertificates: "/a%s"}}}'),
        ("Ingress", '{tls: [{secretName: "a%s"}]}'),
        ("VirtualService", '{hosts: [a], http: [{match: [{uri: {exact: "/%s"}}], directResponse: {status: 403}}]}'),
        ("AuthorizationPolicy", '{action: DENY, rules: [{to: [{operation: {paths: ["/a%s"]}}]}]}'),
    ],
)
def test_a_control_character_is_an_error(kind, spec, character):
    assert read(kind, spec % "").document
    entry = read(kind, spec % character)
    assert (entry.document, entry.stand_in.stands_in) == (None, True)
    assert any("control character" in each.message for each in entry.findings)


def test_a_text_may_have_lines():
    spec = r'{hosts: [a], http: [{directResponse: {status: 200, body: {string: "a\nb"}}}]}'
    assert read("VirtualService", spec).document


def test_tls_stays_required():
    entry = read("DestinationRule", r'{host: a, trafficPolicy: {tls: {mode: SIMPLE, caCertificates: "/a\n"}}}')
    assert entry.stand_in.resource.trafficPolicy.tls.caCertificates == r"/a\n"


def test_a_deny_rule_matches_more():
    entry = read("AuthorizationPolicy", r'{action: DENY, rules: [{to: [{operation: {paths: ["/a\n"]}}]}]}')
    assert not entry.stand_in.resource.rules[0].to


@pytest.mark.parametrize("character", [r"\u3000", r"\u00a0", r"\u200c", r"\U0001fae9"])
def test_spaces_joiners_and_new_characters_are_text(character):
    spec = '{hosts: [a], http: [{name: "a%sb", directResponse: {status: 200}}]}'
    assert read("VirtualService", spec % character).document


def test_a_tag_with_the_name_path_has_an_expression():
    spec = r'{metrics: [{overrides: [{tagOverrides: {path: {value: "request.url_path\n"}}}]}]}'
    assert read("Telemetry", spec).document


def test_the_volumes_of_a_pod_do_not_concern_the_mesh():
    volume = r'{name: a, csi: {driver: a, volumeAttributes: {dns-names: "a,\nb"}}}'
    text = f"{{apiVersion: v1, kind: Pod, metadata: {{name: a}}, spec: {{volumes: [{volume}]}}}}"
    (entry,) = read_entries(LOADER, text, "a.yaml")
    assert entry.document
