"""The hints of ``meshd publish`` fit the platform."""

from __future__ import annotations

import pytest

from meshd.cli.publish.hints import https_hint
from meshd.protocol.messages.operator import ObjectRow

IN_CLUSTER = ObjectRow("Service", "v1", "default", "shop", "kubernetes://default/Service/shop")
IN_FILE = ObjectRow("Gateway", "networking.istio.io/v1", "default", "shop", "mesh/shop.yaml:1")


@pytest.mark.parametrize(
    ("rows", "advice"), [([], "--acme"), ([IN_CLUSTER], "cert-manager"), ([IN_CLUSTER, IN_FILE], "--acme")]
)
def test_a_cluster_gets_its_certificates_from_cert_manager(rows, advice):
    assert advice in https_hint(rows)
