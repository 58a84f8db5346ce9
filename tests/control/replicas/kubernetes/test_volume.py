"""Where the mirror of an earlier installation's volume runs."""

from __future__ import annotations

import pytest

from meshd.control.replicas.kubernetes.volume import MAX_CONTAINERS, next_container

TOKEN = {"name": "kube-api-access-x", "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"}
SETTINGS = {
    "image": "meshd",
    "imagePullPolicy": "Never",
    "command": ["meshd"],
    "args": ["control"],
    "env": [{"name": "A", "value": "b"}],
    "securityContext": {"runAsUser": 1337},
}


def spec(volume, *mounts):
    container = {
        "name": "c",
        **SETTINGS,
        "resources": {},
        "volumeMounts": [{"name": volume, "mountPath": "/s"}, *mounts],
    }
    return {"containers": [container], "volumes": [{"name": volume, "persistentVolumeClaim": {"claimName": "claim"}}]}


TEMPLATE = {"template": {"spec": spec("state", {"name": "tmp", "mountPath": "/tmp"})}}


def pod(*states):
    names = [f"state-mirror-{number}" for number in range(1, len(states) + 1)]
    statuses = [{"name": name, "state": {state: {}}} for name, state in zip(names, states, strict=True) if state]
    added = {"ephemeralContainers": [{"name": name} for name in ("debugger", *names)]}
    return {"spec": spec("disk", TOKEN) | added, "status": {"ephemeralContainerStatuses": statuses}}


def test_the_container_gets_the_volume_and_the_token_of_the_old_pod():
    mounts = [{"name": "disk", "mountPath": "/s"}, TOKEN]
    assert next_container(pod() | {"metadata": {"deletionTimestamp": "now"}}, TEMPLATE, "claim") is None
    assert next_container(pod(), TEMPLATE, "claim") == {
        "name": "state-mirror-1",
        **SETTINGS,
        "volumeMounts": mounts,
    }


@pytest.mark.parametrize(
    ("states", "name"),
    [
        (("",), None),
        (("running",), None),
        (("terminated",), "state-mirror-2"),
        (("terminated", "waiting"), None),
        (("terminated",) * MAX_CONTAINERS, None),
    ],
)
def test_only_a_container_that_has_ended_gets_a_successor(states, name):
    assert (next_container(pod(*states), TEMPLATE, "claim") or {}).get("name") == name
