"""Reads AdmissionReview requests and creates their responses, also those with a sidecar. Pure.

Source: ``admission.k8s.io/v1`` (``AdmissionReview``) and Kubernetes' "Dynamic Admission Control".
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.control.kubernetes.injection.pod import Sidecar, inject, injection_warnings
from meshd.control.kubernetes.injection.selection import injection_skip_reason, object_at
from meshd.errors import ConfigError
from meshd.text import parse_json

VERSION: Final = "admission.k8s.io/v1"


@attrs.frozen
class AdmissionRequest:
    """The object that the API server wants to admit."""

    uid: str
    operation: str
    namespace: str
    object: Mapping[str, Any]
    old_object: Mapping[str, Any] = attrs.field(factory=dict)
    """The stored object, if the operation is an update."""

    def answer(self, warnings: Sequence[str] = (), **fields: Any) -> bytes:
        """Return a complete response. The object is allowed unless ``fields`` say otherwise."""
        response = {"uid": self.uid, "allowed": True, **fields} | ({"warnings": warnings} if warnings else {})
        return json.dumps({"apiVersion": VERSION, "kind": "AdmissionReview", "response": response}).encode()

    def refuse(self, message: str, warnings: Sequence[str] = ()) -> bytes:
        """Reject the object. ``kubectl apply`` shows this message to its user."""
        return self.answer(warnings, allowed=False, status={"code": 422, "reason": "Invalid", "message": message})


def read(body: bytes) -> AdmissionRequest:
    """Parse a review.

    Raises:
        ConfigError: the body is not an AdmissionReview.
    """
    review = parse_json(body, "the body is not JSON: {}")
    if not isinstance(review, dict) or review.get("apiVersion") != VERSION:
        raise ConfigError(f"expected an AdmissionReview of {VERSION} (admissionReviewVersions: [v1])")
    uid = object_at(review, "request", "uid")
    if not isinstance(uid, str) or not uid:
        raise ConfigError("the field request.uid is missing")
    new, old = object_at(review, "request", "object"), object_at(review, "request", "oldObject")
    return AdmissionRequest(
        uid,
        str(object_at(review, "request", "operation") or ""),
        str(object_at(review, "request", "namespace") or ""),
        new if isinstance(new, dict) else {},
        old if isinstance(old, dict) else {},
    )


def admit_pod(request: AdmissionRequest, sidecar: Sidecar) -> bytes:
    """Admit a pod, and add a sidecar if the pod is configured for one."""
    try:
        if injection_skip_reason(request.object, request.namespace, ambient=sidecar.replaces_ztunnel(request.object)):
            return request.answer()
        injected = inject(request.object, sidecar, namespace=request.namespace)
        warnings = injection_warnings(
            request.object, sidecar.user, is_tproxy=sidecar.defaults_to_tproxy(request.object)
        )
    except ConfigError as error:
        return request.refuse(f"no sidecar can be injected: {error}")
    patch = [
        {"op": "add", "path": f"/{name}", "value": injected[name]}
        for name in ("metadata", "spec")
        if injected[name] != request.object.get(name)
    ]
    encoded = base64.b64encode(json.dumps(patch).encode()).decode()
    return request.answer(warnings, patchType="JSONPatch", patch=encoded)
