"""The user of a proxy in a namespace of OpenShift."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.kubernetes.injection.pod import inject, injection_warnings
from meshd.control.kubernetes.injection.users import GROUP_RANGES, USER_RANGE, ProxyUser
from tests.control.kubernetes.pods import SIDECAR, pod, proxy_of, with_proxy

ASSIGNED = attrs.evolve(SIDECAR, capture="node", user=ProxyUser.of_namespace({USER_RANGE: "1000660000/10000"}))


@pytest.mark.parametrize(
    ("annotations", "ids"),
    [
        ({USER_RANGE: "5000/1000"}, (5999, 5999)),
        ({USER_RANGE: "5000-5999", GROUP_RANGES: "7000/10,9000/10"}, (5999, 7009)),
        *(({USER_RANGE: text}, (1337, 1337)) for text in ("", "0/1", "5/0", "9-3", "2147483647/2", "1" * 5000 + "/1")),
    ],
)
def test_the_proxy_has_the_last_ids_of_the_ranges(annotations, ids):
    user = ProxyUser.of_namespace(annotations)
    assert (user.user, user.group) == ids


@pytest.mark.parametrize(
    ("given", "user"),
    [
        (pod(), 1000669999),
        (with_proxy({"securityContext": {"runAsUser": 1000660000}}), 1000669999),
        (with_proxy({"securityContext": {"runAsUser": 1000660001}}), 1000660001),
        (pod({"hostUsers": False}), 1337),
    ],
    ids=["usual", "user of the application", "own user", "user namespace"],
)
def test_only_the_user_of_the_sidecar_is_not_captured(given, user):
    proxy = proxy_of(inject(given, ASSIGNED))
    assert proxy["securityContext"]["runAsUser"] == user
    assert proxy["args"][-1].startswith(f'--node-capture=["-u","{user}",')


def test_an_application_with_that_user_gets_a_warning():
    (warning,) = injection_warnings(pod({"securityContext": {"runAsUser": 1000669999}}), ASSIGNED.user)
    assert "bypass the mesh" in warning
