"""Patches with the merge rules of Kubernetes."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.control.kubernetes.injection.patch import apply_strategic_patch
from meshd.errors import ConfigError

POD = {
    "containers": [{"name": "a", "image": "a:1", "env": [{"name": "X", "value": "1"}]}, {"name": "b"}],
    "tolerations": [{"key": "one"}],
    "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}},
}


@pytest.mark.parametrize(
    ("patch", "changed"),
    [
        ({"containers": [{"name": "b", "image": "b:2"}]}, {"containers": [POD["containers"][0], {"name": "b", "image": "b:2"}]}),
        ({"containers": [{"name": "a", "$patch": "delete"}]}, {"containers": [{"name": "b"}]}),
        ({"containers": [{"$patch": "replace"}, {"name": "c"}]}, {"containers": [{"name": "c"}]}),
        ({"containers": [{"name": "none", "$patch": "delete"}]}, {}),
        ({"tolerations": [{"key": "two"}]}, {"tolerations": [{"key": "two"}]}),
        ({"tolerations": None}, {"tolerations": None}),
        ({"strategy": {"$retainKeys": ["type"], "type": "Recreate"}}, {"strategy": {"type": "Recreate"}}),
        ({"strategy": {"$patch": "replace", "type": "Recreate"}}, {"strategy": {"type": "Recreate"}}),
        ({"strategy": {"rollingUpdate": None}}, {"strategy": {"type": "RollingUpdate"}}),
        ({"volumes": [{"name": "v", "emptyDir": {}}]}, {"volumes": [{"name": "v", "emptyDir": {}}]}),
    ],
)  # fmt: skip
def test_a_patch(patch: dict[str, Any], changed: dict[str, Any]) -> None:
    expected = {name: value for name, value in {**POD, **changed}.items() if value is not None}
    assert apply_strategic_patch(POD, patch) == expected


def test_ports_have_the_key_of_their_kind() -> None:
    of_service = {"ports": [{"port": 80, "name": "http"}]}
    assert apply_strategic_patch(of_service, {"ports": [{"port": 80, "nodePort": 1}]})["ports"] == [
        {"port": 80, "name": "http", "nodePort": 1}
    ]
    of_container = {"ports": [{"containerPort": 80}]}
    assert len(apply_strategic_patch(of_container, {"ports": [{"containerPort": 81}]})["ports"]) == 2


@pytest.mark.parametrize(
    ("patch", "path"),
    [
        ({"containers": [{"image": "x"}]}, "containers[0]"),
        ({"containers": ["x"]}, "containers"),
        ({"strategy": {"$patch": "erase"}}, "strategy.$patch"),
        ({"$setElementOrder/containers": []}, "$setElementOrder/containers"),
    ],
)
def test_an_invalid_patch_has_a_position(patch: dict[str, Any], path: str) -> None:
    with pytest.raises(ConfigError) as caught:
        apply_strategic_patch(POD, patch)
    assert caught.value.path == path
