"""Pods before and after the injection, and recorded admission reviews."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from meshd.control.kubernetes.injection.pod import Sidecar
from meshd.control.kubernetes.injection.selection import PROXY

SIDECAR = Sidecar("meshd:1", "https://meshd-control.meshd-system.svc:15012", "sha256:ab")


def pod(
    spec: dict[str, Any] | None = None, container: dict[str, Any] | None = None, **annotations: str
) -> dict[str, Any]:
    metadata = {"name": "web-1", "labels": {"app": "web", "version": "v1"}, "annotations": annotations}
    own = {"name": "web", "image": "web", "ports": [{"name": "http", "containerPort": 8080}], **(container or {})}
    return {"metadata": metadata, "spec": {"containers": [own], **(spec or {})}}


def proxy_of(made: dict[str, Any], where: str = "initContainers") -> dict[str, Any]:
    (found,) = (each for each in made["spec"][where] if each["name"] == PROXY)
    return dict(found)


def with_proxy(own, **annotations):
    made = pod(**annotations)
    made["spec"]["containers"].append({"name": PROXY, "image": "auto", **own})
    return made


REVIEWS: list[dict[str, Any]] = json.loads((Path(__file__).parent / "admission/reviews.json").read_text())
RULE, POD, DELETED = REVIEWS
REVIEW_SIDECAR = Sidecar("meshd:1", "https://control:15012", "sha256:ab")


def answer(body: bytes) -> dict[str, Any]:
    review = json.loads(body)
    assert (review["apiVersion"], review["kind"]) == ("admission.k8s.io/v1", "AdmissionReview")
    response: dict[str, Any] = review["response"]
    return response
