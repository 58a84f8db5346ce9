"""docs/reference/labels.md lists the labels and annotations of meshd that users write."""

from __future__ import annotations

import re

from meshd.config.yaml.annotations import INTERNAL_MARKS
from tests.support.system.paths import ROOT

KEY = r"meshd\.dev/(?!v\d)[\w.-]*\w"
WRITTEN_BY_MESHD = INTERNAL_MARKS | {
    f"meshd.dev/{name}"
    for name in (
        "agent", "behind-password", "build", "build-created", "build-machine", "build-owner", "build-tag",
        "consul-service", "docker-gateway", "machine-address", "nomad-service", "original-source", "owner", "proposed",
        "proxy", "published", "published-port", "replicas", "role", "state", "tunnel-machine", "tunnel-port",
        "values-hash",
    )
}  # fmt: skip
OTHER_NAMES = {"meshd.dev/OwnProxies", "meshd.dev/gateway-controller", "meshd.dev/http", "meshd.dev/http-or-tcp"}
"""A condition, a controller and two values of ``appProtocol``."""


def test_all_labels_and_annotations_of_users_are_in_the_reference() -> None:
    page = (ROOT / "docs" / "reference" / "labels.md").read_text(encoding="utf-8")
    sources = (path.read_text(encoding="utf-8") for path in (ROOT / "meshd").rglob("*.py"))
    keys = {key for source in sources for key in re.findall(rf"[\"']({KEY})", source)}
    assert "meshd.dev/host" in keys
    missing = keys - {*re.findall(rf"`({KEY})`", page)} - WRITTEN_BY_MESHD - OTHER_NAMES
    assert sorted(missing) == [], "add these to docs/reference/labels.md, or to WRITTEN_BY_MESHD"
