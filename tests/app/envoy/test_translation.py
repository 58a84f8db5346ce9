"""A renewed certificate is the only resource that is translated again."""

from __future__ import annotations

import attrs

from meshd.app.envoy.translation import SecretTranslator, SnapshotTranslator
from meshd.certs.spiffe.svid import SecretMaterial
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.root import SecretRef
from tests.support.builders.snapshots import gateway_to
from tests.support.builders.tls import issue

SNAPSHOT = gateway_to("10.0.0.1:80", tls=DownstreamTls("a", certificates=("b",)))


def material(name):
    issued = issue(None, dns=[name])
    return SecretMaterial(name, issued.serial, issued.chain_pem, issued.key_pem)


def test_only_a_changed_certificate_is_translated():
    translator, materials = SecretTranslator(), {name: material(name) for name in "ab"}
    before = translator.translate({"a", "b"}, None, materials)
    after = translator.translate({"a", "b"}, None, materials | {"b": material("b")})
    assert after["secrets", "a"] is before["secrets", "a"]
    assert after["secrets", "b"] != before["secrets", "b"]
    assert translator.translate({"a", "b"}, None, {}) == {}


def test_listeners_and_routes_do_not_depend_on_secrets():
    translator = SnapshotTranslator(EnvoySockets("/run"), EnvoyLimits(), "")
    before = translator.translate(SNAPSHOT, {}, None)
    after = translator.translate(attrs.evolve(SNAPSHOT, version="2", secrets=(SecretRef("a", "2"),)), {}, None)
    assert (after.version, after.others is before.others) == ("2", True)
    assert translator.translate(gateway_to("10.0.0.1:80"), {}, None).others != before.others
