"""Answers to reviews that a real API server has sent (``reviews.json``, trimmed)."""

from __future__ import annotations

import base64
import json
from typing import Any

import pytest

from meshd.control.kubernetes.admission.reviews import admit_pod, read
from meshd.control.kubernetes.admission.validation import validate
from meshd.errors import ConfigError
from tests.control.kubernetes.pods import DELETED, POD, REVIEW_SIDECAR, RULE, answer


def changed(review: dict[str, Any], **spec: Any) -> bytes:
    """The same review of an object with another specification."""
    asked = review["request"]
    return json.dumps(review | {"request": asked | {"object": asked["object"] | {"spec": spec}}}).encode()


def test_a_good_document_is_let_in() -> None:
    content = answer(validate(read(json.dumps(RULE).encode())))
    assert content == {"uid": RULE["request"]["uid"], "allowed": True}


def test_a_bad_one_is_refused_with_the_reason() -> None:
    content = answer(validate(read(changed(RULE, hosts=[], htpp=[]))))
    assert content["allowed"] is False
    assert content["status"]["code"] == 422
    assert content["status"]["message"] == 'spec.htpp: unknown field; did you mean "http"? (IST0106)'


def test_what_is_deleted_is_let_go() -> None:
    asked = DELETED["request"]
    assert (asked["operation"], asked["object"]) == ("DELETE", None)
    assert answer(validate(read(json.dumps(DELETED).encode())))["allowed"]
    broken = json.loads(changed(RULE, hosts=[]))
    broken["request"]["object"]["metadata"]["deletionTimestamp"] = "now"
    assert answer(validate(read(json.dumps(broken).encode())))["allowed"], "its finalizers may be taken away"


def test_a_pod_is_patched() -> None:
    content = answer(admit_pod(read(json.dumps(POD).encode()), REVIEW_SIDECAR))
    assert (content["allowed"], content["patchType"]) == (True, "JSONPatch")
    metadata, spec = json.loads(base64.b64decode(content["patch"]))
    assert (metadata["op"], metadata["path"], spec["path"]) == ("add", "/metadata", "/spec")
    assert [each["name"] for each in spec["value"]["initContainers"]] == ["istio-init", "istio-proxy"]


def test_a_pod_that_wants_none_stays_as_it_is() -> None:
    spec = POD["request"]["object"]["spec"] | {"hostNetwork": True}
    assert answer(admit_pod(read(changed(POD, **spec)), REVIEW_SIDECAR)) == {
        "uid": POD["request"]["uid"],
        "allowed": True,
    }


@pytest.mark.parametrize(
    ("body", "words"),
    [
        (b"{", "is not JSON"),
        (b'{"apiVersion": "admission.k8s.io/v1beta1"}', "expected an AdmissionReview of admission.k8s.io/v1"),
        (b'{"apiVersion": "admission.k8s.io/v1"}', "the field request.uid is missing"),
    ],
)
def test_what_is_no_review(body: bytes, words: str) -> None:
    with pytest.raises(ConfigError, match=words):
        read(body)
