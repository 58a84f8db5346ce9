"""The documents that a comparison reads in addition to those of the analysis."""

import pytest

from meshd.analysis.comparison.sources import _pod_templates

ROLE = b"apiVersion: rbac.authorization.k8s.io/v1\nkind: Role\nmetadata: {name: a}\n"
WORKLOAD = b"{apiVersion: a.test/v1, kind: A, metadata: {name: shop}, spec: {template: {spec: {containers: [{}]}}}}"


@pytest.mark.parametrize("separator", [b"---\n", b"--- # The shop\n", b"--- "])
def test_an_unused_document_ends_at_any_separator(separator):
    assert [entry.key.name for entry in _pod_templates(ROLE + separator + WORKLOAD)] == ["shop"]
