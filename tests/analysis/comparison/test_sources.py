"""The documents that a comparison reads in addition to those of the analysis."""

import pytest

from meshd.analysis.comparison.sources import _pod_templates, _used_documents
from meshd.config.yaml.parser import peek_kind

ROLE = b"apiVersion: rbac.authorization.k8s.io/v1\nkind: Role\nmetadata: {name: a}\n"
WORKLOAD = b"{apiVersion: a.test/v1, kind: A, metadata: {name: shop}, spec: {template: {spec: {containers: [{}]}}}}"


@pytest.mark.parametrize("separator", [b"---\n", b"--- # The shop\n", b"--- "])
def test_an_unused_document_ends_at_any_separator(separator):
    assert [entry.key.name for entry in _pod_templates(_used_documents(ROLE + separator + WORKLOAD))] == ["shop"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_documents_keep_their_lines_in_any_encoding(encoding):
    source = (ROLE + b"---\n" + WORKLOAD).decode().replace("\n", "\r\n").encode(encoding)
    (document,) = _used_documents(source)
    assert (document.kind, document.lines_before) == ("A", 3)


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ('kind: "Role" # For the shop', "Role"),
        ('{"metadata": {"kind": "A"}, "kind": "Role"}', "Role"),
        ("name: kind\nsubjects: [{kind: A}]\nkind: Role\nrules: [", "Role"),
        ('note: "a\nkind: Role\n"\nkind: A', "A"),
        ("kind: [Role]", ""),
        ("[kind, Role]", ""),
        ("a: ]\nkind: Role", ""),
        (f"a: {'[' * 100}{']' * 100}\nkind: Role", ""),
        ("", ""),
    ],
)
def test_the_kind_is_that_of_the_document_itself(text, kind):
    assert peek_kind(text) == kind
