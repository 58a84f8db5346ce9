"""The flags that change the mesh's settings."""

from __future__ import annotations

from meshd.app.control.mesh_flags import FlagSettings
from meshd.config.kinds.mesh.config import IngressNginx
from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import documents
from tests.support.builders.resources import mesh_config, resource


def test_the_other_settings_stay() -> None:
    setting = FlagSettings(ambient_on_sidecars=True)
    assert Mesh.of(setting(())).waypoints is not None
    given = tuple(documents(mesh_config("ingressClass: a")))
    [changed] = setting(given)
    config = Mesh.of([changed]).config
    assert (config.ambientOnSidecars, config.ingressClass) == (True, "a")
    assert "ambientOnSidecars: true" in changed.resource.data["mesh"]
    assert setting(given)[0] is changed


def test_the_gateway_of_the_chart_gets_the_secrets_of_ingress_nginx() -> None:
    text = "ingressNginx: {defaultCertificate: a/b, gatewayNamespaces: [edge]}"
    given = tuple(documents(mesh_config(text)))
    [changed] = FlagSettings(ingress_nginx_class="public", namespace="mesh")(given)
    again = documents(resource("ConfigMap", "istio", dict(changed.resource.data), namespace="istio-system"))
    for config in (Mesh.of([changed]).config, Mesh.of(again).config):
        assert (config.ingressNginx, config.ambientOnSidecars) == (
            IngressNginx("public", ("edge", "mesh"), "a/b"),
            False,
        )


def test_the_internal_class_is_never_that_of_the_ordinary_gateway() -> None:
    for public in ("", "nginx"):
        given = FlagSettings(ingress_nginx_class=public, ingress_nginx_internal_class="nginx")(())
        [controller] = Mesh.of(given).config.ingressNginx.controllers()
        assert (controller.className, controller.gatewaySelector) == ("nginx", "ingressgateway-internal")
