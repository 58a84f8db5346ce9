"""The flag ``--ambient-on-sidecars``."""

from __future__ import annotations

from meshd.app.control.ambient import AmbientSetting
from meshd.config.model.mesh import Mesh
from tests.config.compiler.policies.ambient import resource
from tests.config.model.documents import documents


def test_the_other_settings_stay() -> None:
    setting = AmbientSetting()
    assert Mesh.of(setting(())).waypoints is not None
    given = tuple(
        documents(resource("v1", "ConfigMap", "istio", {"mesh": "ingressClass: a"}, namespace="istio-system"))
    )
    [changed] = setting(given)
    config = Mesh.of([changed]).config
    assert (config.ambientOnSidecars, config.ingressClass) == (True, "a")
    assert "ambientOnSidecars: true" in changed.resource.data["mesh"]
    assert setting(given)[0] is changed
