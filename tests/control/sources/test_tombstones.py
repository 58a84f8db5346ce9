"""When new documents only add to the declared services, so that the others need not be read again."""

import attrs
import pytest

from meshd.control.sources.tombstones import DeclaredServices, declared_services

KEY = ("web.default.svc.cluster.local", "default")
NOTHING = declared_services(())
WEB = DeclaredServices(frozenset({KEY}), frozenset({KEY}), {KEY: "east"}, frozenset({(KEY, ())}), ("*",))


def test_a_new_service_is_an_addition_that_keeps_the_settings():
    assert WEB.includes(NOTHING)
    assert DeclaredServices(default_export_to=(".",)) | WEB == attrs.evolve(WEB, default_export_to=(".",))


@pytest.mark.parametrize("field", attrs.fields_dict(DeclaredServices))
def test_a_removal_or_another_setting_is_no_addition(field):
    assert not attrs.evolve(WEB, **{field: getattr(DeclaredServices(), field)}).includes(WEB)
