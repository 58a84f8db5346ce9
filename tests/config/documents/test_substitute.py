"""The substitutes for invalid resources that have no valid version."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import attrs
import pytest

from meshd.config.documents.merge import EffectiveSourceSet, MergeResult, apply_source_set, combine_sources
from meshd.config.documents.source import SourceSet, read_entries
from meshd.config.documents.substitute import MATCHES_NOTHING, _labels, _rules, _with_selector
from meshd.config.kinds.fields import FALSE, UntypedResource, thaw
from meshd.config.model.findings import SUBSTITUTE_IN_FORCE
from meshd.config.model.unsupported.invalid import is_closed
from meshd.config.validation import cost
from meshd.config.validation.security import MAX_RULES
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import Loader
from meshd.testing import Mesh
from tests.support.builders.documents import LOADER, documents
from tests.support.builders.resources import manifest, resource
from tests.support.features import needs_features

HEAD = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p%s}\nspec:\n"
REVIEWS = "  selector: {matchLabels: {app: reviews}}\n"


def merged(*texts: str) -> MergeResult:
    """What is in force after a file had these texts, one after the other."""
    settled = EffectiveSourceSet()
    for text in texts:
        settled = apply_source_set(settled.good, SourceSet("files", read_entries(Loader(), text, "f.yaml")))
    return combine_sources([settled])


def policy(text: str, annotation: str = "") -> str:
    return HEAD % annotation + text


def of(text: str) -> Document:
    (document,) = merged(policy(text)).documents
    return document


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "allowed", "refused"),
    [
        pytest.param("  rules: [{to: [{operation: {paths: [/a], methd: [GET]}}]}, {to: [{operation: {paths: [/b]}}]}]\n",
                     "/b", "/a", id="a-rule-of-ALLOW-matches-nobody"),
        pytest.param("  action: DENY\n  rules: [{to: [{operation: {paths: [/a]}}], when: [{key: no, values: [x]}]}]\n",
                     "/b", "/a", id="a-rule-of-DENY-is-as-wide-as-without"),
        pytest.param("  action: DENY\n  rules: [{to: [{operation: {paths: ['/a/{*}b']}}]}]\n",
                     "", "/b", id="everything-where-nothing-else-narrows-it"),
        pytest.param("  action: deny\n  rules: [{to: [{operation: {paths: [/a]}}]}]\n", "", "/b", id="no-action"),
        pytest.param("  action: CUSTOM\n  rules: [{to: [{operation: {paths: [/a]}}]}]\n", "/b", "/a", id="nobody-to-ask"),
        pytest.param("  rulez: [{}]\n", "", "/a", id="no-rules"),
        pytest.param("  action: DENY\n  rules: {to: []}\n", "", "/a", id="rules-that-are-no-list"),
    ],
)  # fmt: skip
async def test_what_cannot_be_read_refuses(mesh: Mesh, text: str, allowed: str, refused: str) -> None:
    assert [finding.code for finding in merged(policy(REVIEWS + text)).findings].count(SUBSTITUTE_IN_FORCE) == 1
    mesh.put(policy(REVIEWS + text))
    for name in ("reviews", "ratings", "frontend"):
        mesh.service(name)
    answer = await mesh.call("frontend", f"GET http://reviews{refused}")
    assert answer.status == 403
    assert answer.reason.endswith(
        "; because of errors in ns[default]-policy[p], more requests are denied than configured"
    )
    assert (await mesh.call("frontend", "GET http://ratings/a")).status == 200, "others are not touched"
    if allowed:
        assert (await mesh.call("frontend", f"GET http://reviews{allowed}")).status == 200


@pytest.mark.parametrize(
    "text",
    [
        "  selector: reviews\n  action: DENY\n  rules: [{}]\n",
        "  targetRefs: [{kind: 7}]\n  rules: []\n",
        REVIEWS + "  action: DENY\n",
        REVIEWS + "  action: AUDIT\n  rules: [{when: [{key: no, values: [a]}]}]\n",
        REVIEWS + "  action: audit\n  rules: [{}]\n",
    ],
)
def test_none_where_it_is_not_known_whom_it_would_refuse(text: str) -> None:
    found = merged(policy(text))
    assert found.documents == ()
    assert SUBSTITUTE_IN_FORCE not in [finding.code for finding in found.findings]


def test_none_for_what_is_only_tried() -> None:
    tried = ", annotations: {istio.io/dry-run: 'true'}"
    assert merged(policy(REVIEWS + "  rules: [{too: []}]\n", tried)).documents == ()


@pytest.mark.parametrize("value", sorted(FALSE))
def test_each_way_to_turn_the_dry_run_off(value: str) -> None:
    enforced = f", annotations: {{istio.io/dry-run: '{value}'}}"
    assert merged(policy(REVIEWS + "  rules: [{too: []}]\n", enforced)).documents[0].stands_in


@pytest.mark.parametrize("condition", ["{key: no, values: [x]}", "{kye: a}"])
def test_the_number_of_errors_does_not_change_the_substitute(condition: str) -> None:
    rule = f"{{to: [{{operation: {{paths: [/a]}}}}], when: [{condition}]}}"
    one, many = (of(f"  action: DENY\n  rules: [{', '.join([rule] * count)}]\n").resource for count in (1, 101))
    assert one.rules[0].to
    assert (many.action, many.rules) == (one.action, one.rules * 101)


@pytest.mark.parametrize(
    "text",
    [
        "  action: deny\n  rules: [{to: [{operation: {paths: [/a]}}]}]\n",
        "  action: AUTH\n  rules: [{to: [{operation: {paths: [/a]}}]}]\n",
        "  action: DENY\n  rulse: []\n  rules: [{to: [{operation: {paths: [/a]}}]}]\n",
        "  action: DENY\n  rules: [{too: []}, {when: [{key: nothing, values: [x]}]}]\n",
    ],
)
async def test_an_allow_policy_does_not_cancel_an_invalid_deny_policy(mesh: Mesh, text: str) -> None:
    mesh.put(policy(REVIEWS + text) + "---\n" + policy("  rules: [{}]\n", "-all"))
    for name in ("reviews", "frontend"):
        mesh.service(name)
    assert (await mesh.call("frontend", "GET http://reviews/a")).status == 403


def test_a_last_good_form_counts_more() -> None:
    good, bad = policy(REVIEWS + "  rules: [{}]\n"), policy(REVIEWS + "  rules: [{too: []}]\n")
    (document,) = merged(good, bad, bad).documents
    assert not document.stands_in


def test_it_follows_what_is_written() -> None:
    bad = policy(REVIEWS + "  rules: [{too: []}]\n")
    assert merged(bad, bad.replace("reviews", "ratings")).documents[0].resource.selector.matchLabels == {
        "app": "ratings"
    }
    assert merged(bad, bad.replace("too", "to").replace("[]", "[{operation: {paths: [/a]}}]")).documents[
        0
    ].stands_in is (False)
    assert merged(bad, "").documents == ()


def test_a_good_one_elsewhere_counts_more() -> None:
    texts = {"a.yaml": policy("  rules: [{}]\n"), "b.yaml": policy("  rules: [{too: []}]\n")}
    entries = tuple(entry for file, text in texts.items() for entry in read_entries(Loader(), text, file))
    (document,) = combine_sources([apply_source_set({}, SourceSet("files", entries))]).documents
    assert document.origin.file == "a.yaml"


def test_rules_keep_their_numbers_and_lines() -> None:
    document = of(REVIEWS + "  rules:\n  - too: []\n  - to: [{operation: {paths: [/b]}}]\n")
    assert document.origin_of("spec.rules[1]").line == 8


WEB = {"selector": {"matchLabels": {"app": "web"}}}
PORT = {"to": [{"operation": {"ports": ["80"]}}]}
PATH = {"to": [{"operation": {"paths": ["/a"]}}]}
ON_PORT, UNKNOWN = {"key": "destination.port", "values": ["80"]}, {"key": "no", "values": ["a"]}
DENY, CUSTOM = {"action": "DENY"}, {"action": "CUSTOM", "provider": {"name": "a"}}
SITE = {"kind": "Gateway", "name": "site"}
SITES = [{**SITE, "group": group} for group in ("gateway.networking.k8s.io", "networking.istio.io")]
STRICT, PERMISSIVE = {"mode": "STRICT"}, {"mode": "PERMISSIVE"}
ROUTE, ADMIN = {"route": [{"destination": {"host": "a"}}]}, {"match": [{"uri": {"prefix": "/admin"}}]}
REFUSAL = {"directResponse": {"status": 403, "body": {"string": "RBAC: access denied"}}}
PREFIX = {"matches": [{"path": {"value": "/admin"}}]}
ACTION = {"handler": "a", "instances": ["b"]}
DENIER = {"code": 7, "message": "this handler is invalid or not supported"}
CLOSED = {"outboundTrafficPolicy": {"mode": "REGISTRY_ONLY"}}


def routes(*rules: Any) -> dict[str, Any]:
    return {"hosts": ["a"], "http": list(rules)}


SUBSTITUTES = {
    "AuthorizationPolicy": [
        ({"rules": [{"form": []}, PORT]}, {"rules": [MATCHES_NOTHING, PORT]}),
        ({"rules": [PORT], "provider": {"name": "a"}}, {}),
        ({**DENY, "rules": [{**PORT, "form": []}, PORT]}, {**DENY, "rules": [PORT, PORT]}),
        ({**DENY, "rules": [{"when": [UNKNOWN, ON_PORT]}]}, {**DENY, "rules": [{"when": [ON_PORT]}]}),
        ({**DENY, "rules": [{**PORT, "when": [UNKNOWN]}]}, {**DENY, "rules": [PORT]}),
        ({**DENY, "rules": [{**PORT, "when": "a"}]}, {**DENY, "rules": [PORT]}),
        ({**DENY, "rules": [{"to": [{"operation": {"port": []}}], "when": [ON_PORT]}]}, {**DENY, "rules": [{"when": [ON_PORT]}]}),
        ({**DENY, "rules": ["a", PORT]}, {**DENY, "rules": [{}, PORT]}),
        ({**DENY, "rules": [{"form": []}, PATH]}, {**DENY, "rules": [{}, PATH]}),
        ({**DENY, "rules": [{**PATH, "when": [UNKNOWN]}]}, {**DENY, "rules": [PATH]}),
        ({**DENY, "rules": [None, PORT]}, {**DENY, "rules": [{}, PORT]}),
        ({**DENY, "rules": [{**PORT, "when": None, "form": []}]}, {**DENY, "rules": [PORT]}),
        ({"action": 2, "rules": [{**PORT, "form": []}]}, {**DENY, "rules": [{}]}),
        ({"action": "alow", "rules": [PORT]}, {}),
        ({"rules": PORT}, {}),
        ({**DENY, "rules": [{}] * (MAX_RULES + 1)}, {**DENY, "rules": [{}]}),
        ({**DENY, "rules": PORT}, {**DENY, "rules": [{}]}),
        ({**DENY, "rules": [PORT], "unknown": 1}, {**DENY, "rules": [{}]}),
        ({**DENY, "unknown": 1}, None),
        ({**CUSTOM, "unknown": 1}, None),
        ({**CUSTOM, "rules": [{**PORT, "form": []}]}, {**CUSTOM, "rules": [PORT]}),
        ({**WEB, "action": "CUSTOM", "provider": "a", "rules": [PORT]}, {**WEB, **DENY, "rules": [PORT]}),
        ({**WEB, "selectr": {"version": "v1"}}, WEB),
        ({"selector": {}, "labls": {"app": "web", "a*": "b", "c": "*", "d": ["e", "f"]}}, WEB),
        ({"selector": {"matchLabels": {"v": 1, "on": True}}}, {"selector": {"matchLabels": {"v": "1", "on": "true"}}}),
        ({"selector": {"matchLabels": "web"}}, None),
        ({"workloadSelector": {"app": "web"}, "selectr": {"version": "v1"}}, WEB),
        ({"targetRef": SITE, "targetRfs": [{**SITE, "name": "b"}]}, {"targetRefs": SITES}),
        ({"selector": {}, "unknown": 1}, {}),
        ({"targetRefs": [SITE, {"kind": "Gateway"}, {"name": "a"}], "unknown": 1}, {"targetRefs": [*SITES, {"group": "gateway.networking.k8s.io", "kind": "", "name": "a"}]}),
        ({"targetRefs": [{"kind": "Gateway", "nam": "site"}]}, None),
    ],
    "PeerAuthentication": [
        ({**WEB, "mtls": PERMISSIVE, "portLevelMtls": {"80": {"mode": "a"}}}, {**WEB, "mtls": PERMISSIVE, "portLevelMtls": {"80": STRICT}}),
        ({**WEB, "portLevelMtls": {"80": {"mode": "a"}}}, {**WEB, "mtls": {"mode": "UNSET"}, "portLevelMtls": {"80": STRICT}}),
        ({**WEB, "mtsl": {}, "portLevelMtls": {"80": PERMISSIVE}}, {**WEB, "mtls": STRICT, "portLevelMtls": {"80": PERMISSIVE}}),
        ({"mtls": PERMISSIVE, "portLevelMtls": {"80": STRICT}}, {"mtls": STRICT}),
        ({**WEB, "mtls": PERMISSIVE, "portLevel": {"80": STRICT}}, {**WEB, "mtls": STRICT}),
        ({"mtls": PERMISSIVE, "unknown": 1}, None),
    ],
    "VirtualService": [
        (routes({**ADMIN, "directResponse": {"status": 403, "a": 1}}, ROUTE), routes({**ADMIN, **REFUSAL}, ROUTE)),
        (routes({**ADMIN, **ROUTE}, {"match": [{"url": {}}], **REFUSAL}), routes({**ADMIN, **ROUTE}, REFUSAL)),
        (routes({**ADMIN, **REFUSAL, "a": 1}, {}), routes({**ADMIN, **REFUSAL}, REFUSAL)),
        (routes({**ADMIN, **ROUTE, "fault": {"abort": 1}}), None),
        (routes({**ADMIN, **ROUTE, "fault": {"abort": {"httpStatus": 503, "percentage": 100}}}), None),
        (routes({**ADMIN, **ROUTE, "fault": {"abort": {"httpStatus": 403, "percentage": 10}}}), None),
        (routes({**ADMIN, **ROUTE, "fault": {"abort": {"httpStatus": 403, "percentage": 100}}}), routes({**ADMIN, **REFUSAL})),
        (routes({**ROUTE, "unknown": 1}), None),
        ({"hosts": ["a"], "http": REFUSAL}, routes(REFUSAL)),
    ],
    "HTTPRoute": [
        ({"rules": [{**PREFIX, "filters": [{"type": "ExternalAuth", "extAuth": {}}]}]}, {"rules": [PREFIX]}),
        ({"rules": [{**PREFIX, "filters": [{"externalAuth": 1}]}, {"matches": 1}]}, {"rules": [PREFIX, {}]}),
    ],
    "GRPCRoute": [({"rules": [{"filters": [{"extensionRef": 1}]}]}, {"rules": [{}]})],
    "rule": [
        ({"match": "true", "actions": [ACTION, {}], "unknown": 1}, {"match": "true", "actions": [ACTION]}),
        ({"match": ["a"], "actions": [ACTION]}, {"actions": [ACTION]}),
        ({"actions": [{"handler": "a"}], "unknown": 1}, {"actions": [{"handler": "a", "instances": ["missing"]}]}),
        ({"match": "true", "actions": 1}, None),
    ],
    "handler": [
        ({"compiledAdapter": "listchecker", "unknown": 1}, {"compiledAdapter": "denier", "params": {"status": DENIER}}),
        ({"compiledAdapter": "prometheus", "unknown": 1}, None),
    ],
    "Sidecar": [
        ({**CLOSED, "selector": {"app": "web"}}, {**CLOSED, "workloadSelector": {"labels": {"app": "web"}}}),
        ({"outboundTrafficPolicy": {"mode": "ALLOW_ANY"}, "unknown": 1}, None),
    ],
    "RequestAuthentication": [({"jwtRules": 1}, {"jwtRules": 1}), ({"selector": "web"}, None)],
    "DestinationRule": [({"targetRefs": [SITE]}, None)],
}  # fmt: skip
"""Invalid contents, each with that of its substitute."""


def written(kind: str, name: str = "a", metadata: Mapping[str, Any] = {}, **fields: Any) -> str:
    return json.dumps(manifest(kind, name, **metadata) | fields)


def substitute_for(text: str) -> Document | None:
    (entry,) = read_entries(LOADER, text, "f.yaml")
    assert entry.document is None
    return entry.stand_in


@needs_features("mixer")
@pytest.mark.parametrize(
    ("kind", "spec", "expected"), [(kind, *case) for kind, cases in SUBSTITUTES.items() for case in cases]
)
def test_substitute(kind: str, spec: Any, expected: Any) -> None:
    found = substitute_for(written(kind, spec=spec))
    assert (found is None) == (expected is None)
    if found is not None and isinstance(found.resource, UntypedResource):
        assert thaw(found.resource.get("spec")) == expected
    elif found is not None:
        assert found.resource == documents(written(kind, spec=expected))[0].resource


def test_fields_beside_spec_count_but_labels_do_not() -> None:
    metadata = {"creationTimestamp": "2026-01-02T03:04:05.000000Z"}
    found = substitute_for(written("AuthorizationPolicy", metadata=metadata, labels={"a": "b"}, **WEB))
    assert found.resource.selector.matchLabels == {"app": "web"}
    assert substitute_for(written("AuthorizationPolicy", labels={"a": "b"})) is None
    assert substitute_for(written("AuthorizationPolicy", labels={"a": "b"}, spec={})).resource.selector is None
    invalid = written("PeerAuthentication", metadata=metadata, spec={"mtls": {"mode": "a"}})
    assert substitute_for(invalid).creation_timestamp == metadata["creationTimestamp"]


def test_only_a_resource_without_a_name_or_with_an_acceptance_has_no_substitute() -> None:
    spec = {"unknown": 1}
    assert substitute_for(written("AuthorizationPolicy", "Not_valid", spec=spec)) is not None
    assert substitute_for(written("AuthorizationPolicy", "", spec=spec)) is None
    accepted = {"annotations": {"meshd.dev/accept-unenforced": True}}
    assert substitute_for(written("AuthorizationPolicy", metadata=accepted, spec=spec)) is None


def test_an_annotation_without_a_value_is_empty() -> None:
    metadata = {"annotations": {"a": None}}
    assert substitute_for(written("RequestAuthentication", metadata=metadata, spec={"a": 1})).annotations == {"a": ""}


def test_only_an_authorization_policy_has_a_dry_run() -> None:
    metadata = {"annotations": {"istio.io/dry-run": "true"}}
    assert substitute_for(written("PeerAuthentication", metadata=metadata, spec={"mtls": {"mode": "a"}})) is not None


@needs_features("nginx")
@pytest.mark.parametrize(
    ("name", "data", "closes"),
    [
        ("istio", {"mesh": json.dumps(CLOSED)}, True),
        ("istio", {"mesh": "# REGISTRY_ONLY"}, False),
        ("other", {"mesh": json.dumps(CLOSED), "enable-modsecurity": True}, False),
        ("ingress-nginx", {"enable-modsecurity": True}, True),
        ("ingress-nginx", {"use-gzip": True}, False),
    ],
)
def test_invalid_settings(name: str, data: dict[str, Any], closes: bool) -> None:
    text = written("ConfigMap", name, {"namespace": "istio-system"}, data={**data, "number": 1})
    assert (substitute_for(text) is not None) == closes


@pytest.mark.parametrize(("names", "closes"), [(["enable-modsecurity", "use-gzip"], True), (["use-gzip"], False)])
def test_an_invalid_ingress(names: list[str], closes: bool) -> None:
    annotations = {f"nginx.ingress.kubernetes.io/{each}": True for each in names}
    assert (substitute_for(written("Ingress", metadata={"annotations": annotations}, spec={})) is not None) == closes


@pytest.mark.parametrize("selector", ["null", "{}", "[]", "{matchLabels: {}}", "{labels: {}}"])
def test_an_empty_selector_closes_the_whole_namespace(selector: str) -> None:
    assert of(f"  selector: {selector}\n  rulez: []\n").resource.selector is None


@pytest.mark.parametrize("field", ["matchLabels", "labels"])
def test_a_label_may_have_the_name_of_a_selector(field: str) -> None:
    selector = of(f"  selector: {{{field}: {{selector: a}}}}\n  rulez: []\n").resource.selector
    assert dict(selector.matchLabels) == {"selector": "a"}


def test_a_filter_keeps_its_own_form_of_the_selector() -> None:
    assert _with_selector({"selector": {"app": "a"}}, "EnvoyFilter") == {"workloadSelector": {"labels": {"app": "a"}}}


@pytest.mark.parametrize(("api", "kind"), [("networking.k8s.io/v1", "Ingress"), ("config.istio.io/v1alpha2", "rule")])
def test_a_kind_without_selectors_is_closed_despite_an_unreadable_one(api: str, kind: str) -> None:
    metadata = {"name": "a", "labels": "invalid", "annotations": {"nginx.ingress.kubernetes.io/auth-url": "http://a/"}}
    spec = {"selector": "a", "actions": [{"handler": "a.denier"}]}
    (document,) = merged(json.dumps({"apiVersion": api, "kind": kind, "metadata": metadata, "spec": spec})).documents
    assert document.stands_in


def test_a_misplaced_field_of_a_selector_hides_no_label():
    assert list(_labels({"matchLabels": "typo", "app": "web"})) == [("app", "web")]


def test_unreadable_rules_allow_nothing_and_deny_everything():
    assert [_rules("typo", set(), allow=each) for each in (True, False)] == [[], [{}]]


@pytest.mark.parametrize(
    ("subsets", "path", "mode", "kept"),
    [("abc", "/ca", "SIMPLE", 2), ("", "/ca\n", "SIMPLE", 0), ("abc", "/ca", "MUTUAL", None)],
    ids=["too many subsets", "invalid path", "also no certificate"],
)
def test_a_rule_keeps_its_tls_if_only_names_or_subsets_are_wrong(monkeypatch, subsets, path, mode, kept):
    limits = attrs.evolve(cost.LIMITS, clusters=2)
    for module in ("validation.cost", "documents.substitute"):
        monkeypatch.setattr(f"meshd.config.{module}.LIMITS", limits)
    spec = {"host": "a", "trafficPolicy": {"tls": {"mode": mode, "caCertificates": path}}}
    if subsets:
        spec["subsets"] = [{"name": each} for each in subsets]
    (entry,) = read_entries(Loader(), resource("DestinationRule", "a", spec), "f.yaml")
    assert entry.document is None
    assert entry.stand_in.stands_in
    rule = entry.stand_in.resource
    assert (None if is_closed(rule.trafficPolicy.tls) else len(rule.subsets)) == kept


def test_a_policy_without_an_action_keeps_its_valid_rules():
    rules = of("  rules: [{to: [{operation: {methd: [GET]}}]}, {to: [{operation: {paths: [/b]}}]}]\n").resource.rules
    assert rules[1].to[0].operation.paths == ("/b",)


@pytest.mark.parametrize("value", ["true", "false"])
def test_a_substitute_covers_the_same_spellings(value):
    text = policy(
        "  action: DENY\n  rules: [{to: [{operation: {paths: [/a], methd: [GET]}}]}]\n",
        f", annotations: {{meshd.dev/all-spellings: '{value}'}}",
    )
    (substitute,) = merged(text).documents
    assert dict(substitute.annotations).get("meshd.dev/all-spellings") == value
