"""The checks know every field that names a caller, and treat its forms alike."""

from __future__ import annotations

import re
import typing

import attrs
import pytest

from meshd.analysis.traffic.gaps import GapSearch
from meshd.analysis.traffic.proposals.checks import config_pair
from meshd.config.documents.source import read_entries
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.security import CALLER_FIELDS, IDENTITY_FIELDS, Source, field_names
from meshd.config.model.callers import Identity, named_callers
from meshd.config.validation.security import CONDITION_KEYS
from meshd.config.yaml.loader import Loader
from meshd.protocol.snapshot import rules
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_policy, joined, peer_authentication, resource
from tests.support.builders.traffic import GET, SERVICES, configuration
from tests.support.findings import analyzed, sidecar

VALUES = {
    "principals": ("cluster.local/ns/default/sa/worker", "cluster.local/ns/default/sa/wroker"),
    "namespaces": ("default", "defualt"),
    "serviceAccounts": ("worker", "wroker"),
    "trustDomains": ("cluster.local", "cluster.locl"),
}
"""A correct and a misspelt value."""
FORMS = {
    "field": "from: [{{source: {{{field.name}: [{value}]}}}}]",
    "negated field": "from: [{{source: {{{field.negated}: [{value}]}}}}]",
    "condition": "when: [{{key: {field.key}, values: [{value}]}}]",
    "negated condition": "when: [{{key: {field.key}, notValues: [{value}]}}]",
}
NO_CALLERS = {
    "WorkloadEntry.serviceAccount",
    "WorkloadIdentity.serviceAccount",
    "MeshConfig.trustDomain",
    "MeshConfig.trustDomainAliases",
    "CertificateData.trustDomains",
}
"""They define identities."""
each_form = pytest.mark.parametrize("form", FORMS)
each_field = pytest.mark.parametrize("field", IDENTITY_FIELDS, ids=lambda field: field.name)


def findings_of(*texts):
    entries = read_entries(Loader(), joined(*texts), "a.yaml")
    return [each for each in analyzed(entries, [sidecar("api"), sidecar("worker")])[1] if each.level.value != "Info"]


def test_the_list_has_every_field_of_a_source():
    assert set(field_names(*CALLER_FIELDS)) == set(attrs.fields_dict(Source))
    compiled = {f"{prefix}{field.compiled}" for field in CALLER_FIELDS for prefix in ("", "not_")}
    assert compiled == set(attrs.fields_dict(rules.Source))
    assert {key for key in CONDITION_KEYS if key.startswith(("source.", "remote."))} < {
        each.key for each in CALLER_FIELDS
    }


def test_no_kind_has_another_field_with_identities():
    found, seen, waiting = set(), {Source}, [kind.resource for kind in KINDS]
    while waiting:
        hint = waiting.pop()
        waiting += typing.get_args(hint)
        if isinstance(hint, type) and attrs.has(hint) and hint not in seen:
            seen.add(hint)
            hints = typing.get_type_hints(hint)
            waiting += hints.values()
            names = (name for name in hints if re.search("principal|account|trustdomain|caller", name, re.IGNORECASE))
            found.update(f"{hint.__name__}.{name}" for name in names)
    assert found - NO_CALLERS == {"EgressPolicy.serviceAccounts"}, "add the field to named_callers"


@each_field
@each_form
def test_a_typo_is_found_in_each_form(field, form):
    strict = peer_authentication("{mtls: {mode: STRICT}}")
    correct, misspelt = (
        findings_of(
            strict,
            app_policy("AuthorizationPolicy", "api", f"rules: [{{{FORMS[form].format(field=field, value=value)}}}]"),
        )
        for value in VALUES[field.name]
    )
    suggestion = f"did you mean {VALUES[field.name][0]}?"
    assert [each for each in correct if "did you mean" in each.message] == []
    assert [each.message.endswith(suggestion) for each in misspelt].count(True) == 1


@each_field
@each_form
def test_plaintext_bypasses_each_form(field, form):
    rule = FORMS[form].format(field=field, value=VALUES[field.name][0])
    action = "ALLOW" if form.startswith("negated") else "DENY"
    policy = app_policy("AuthorizationPolicy", "api", f"action: {action}, rules: [{{{rule}}}]")
    assert "MD0052" in [each.code for each in findings_of(peer_authentication("{mtls: {mode: PERMISSIVE}}"), policy)]


@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        ("EgressPolicy", "host: api.example.com, serviceAccounts: [wroker]"),
        ("AccessList", "by: source.principal, entries: [cluster.local/ns/default/sa/wroker]"),
        ("AccessList", "entries: [192.0.2.1], from: [{source: {serviceAccounts: [default/wroker]}}]"),
        ("RateLimit", "limits: [{requests: 1, per: second, from: [{source: {serviceAccounts: [wroker]}}]}]"),
    ],
)
def test_a_typo_is_found_in_the_kinds_of_meshd(kind, spec):
    text = resource(kind, "a", f"{{{spec}}}")
    (document,) = documents(text)
    (caller,) = named_callers(document.resource)
    assert caller.identity("default")._replace(trust_domain="") == Identity("", "default", "wroker")
    assert document.has(caller.path)
    assert any(each.message.endswith("worker?") for each in findings_of(text))


@each_field
@pytest.mark.parametrize("form", ["field", "condition"])
def test_a_change_is_tried_with_the_caller_of_each_form(field, form):
    value = VALUES[field.name][0]
    rule = FORMS[form].format(field=field, value=value)
    denial = documents(resource("AuthorizationPolicy", "a", f"{{action: DENY, rules: [{{{rule}}}]}}"))
    before, after = config_pair(configuration(SERVICES), denial, None)
    assert GapSearch(before, after, lambda: False).endangered([GET.service])
