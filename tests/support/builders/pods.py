"""Pods with a status, as the control plane keeps them."""

from __future__ import annotations

import json
from typing import Any

from meshd.config.documents.source import read_entries
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import ObjectLoader
from meshd.control.sources.kubernetes.conversion import trim_object


def pod_with(status: dict[str, Any], **metadata: str) -> Document:
    value = {"metadata": {"name": "db-0", "namespace": "default", **metadata}, "spec": {}, "status": status}
    (entry,) = read_entries(
        ObjectLoader(), json.dumps({"apiVersion": "v1", "kind": "Pod", **trim_object("Pod", value)}), ""
    )
    assert entry.document is not None
    return entry.document


def in_state(state: dict[str, Any], listed: str = "containerStatuses", **fields: Any) -> dict[str, Any]:
    return {listed: [{"name": "app", "state": state, **fields}]}
