"""Programs that are Mixer's adapters: what their documents lack."""

from __future__ import annotations

from meshd.features.mixer.analyzers import ineffective_mixer_actions, invalid_mixer_adapters
from meshd.features.mixer.model.descriptors import Variety
from tests.features.mixer.builders import settings, template
from tests.support.builders.analyzers import lines
from tests.support.builders.resources import mixer_rule, resource

KEYVAL = template("keyval", Variety.CHECK_WITH_OUTPUT, {"key": (1, "string")}, {"value": (2, "string")}).descriptor
TEMPLATE = resource("template", "keyval", f"{{descriptor: {KEYVAL}}}")
CONFIG = settings("keyval", {"table": (1, "map<string, string>")})
ADAPTER = resource("adapter", "keyval", f"{{templates: [keyval], config: {CONFIG}}}")
HANDLER = resource("handler", "keyval", "{adapter: keyval, connection: {address: 'a:1'}, params: {table: {a: b}}}")
INSTANCE = resource("instance", "keyval", "{template: keyval, params: {key: request.path}}")
HEADER = "requestHeaderOperations: [{name: a, values: [x.output.value]}]"
RULE = resource("rule", "keyval", f"{{actions: [{{name: x, handler: keyval, instances: [keyval]}}], {HEADER}}}")


def test_nothing_is_said_of_what_fits() -> None:
    assert lines(invalid_mixer_adapters, TEMPLATE, ADAPTER, HANDLER, INSTANCE, RULE) == []


def test_documents_that_are_not_there() -> None:
    found = lines(invalid_mixer_adapters, HANDLER, INSTANCE, RULE)
    assert [line.startswith("MD0099") for line in found] == [True] * 3
    assert 'there is no valid adapter "keyval"' in found[0]
    assert 'there is no valid template "keyval"' in found[1]
    assert "the header does not change: there is no attribute x.output.value" in found[2]
    (line,) = lines(invalid_mixer_adapters, ADAPTER, HANDLER)
    assert 'its adapter "keyval" needs the template "keyval"' in line


def test_settings_that_are_not_the_adapters() -> None:
    (line,) = lines(invalid_mixer_adapters, TEMPLATE, ADAPTER, HANDLER.replace("table", "tabel"))
    assert 'the adapter has no setting "tabel" in keyval.Params, whose fields are: table' in line
    (line,) = lines(invalid_mixer_adapters, TEMPLATE, INSTANCE.replace("key: request", "kye: request"))
    assert 'the template has no such field; did you mean "key"?' in line


def test_old_kinds_that_only_tell_are_no_loss() -> None:
    rule = resource("rule", "r", "{actions: [{handler: a.zipkin, instances: [b.tracespan]}]}")
    assert lines(ineffective_mixer_actions, INSTANCE, rule) == []


def test_an_instance_for_another_adapter() -> None:
    denier = resource("handler", "never", "{compiledAdapter: denier}")
    rule = resource("rule", "r", "{actions: [{handler: never, instances: [keyval]}]}")
    (line,) = lines(invalid_mixer_adapters, TEMPLATE, INSTANCE, denier, rule)
    assert 'the adapter of "never" does not support the template of "keyval", so it does not get this instance' in line


DENIER = resource("handler", "never", "{compiledAdapter: denier}")
NOTHING = resource("checknothing", "all", "{}")


def test_names_are_found_in_every_form() -> None:
    for handler in ("never", "never.default", "never.denier", "never.denier.default"):
        assert lines(ineffective_mixer_actions, DENIER, NOTHING, mixer_rule("r", handler, "all.checknothing")) == []


def test_what_is_missing_is_named() -> None:
    found = lines(ineffective_mixer_actions, DENIER, NOTHING, mixer_rule("r", "other", "all.elsewhere"))
    assert [line.startswith("MD0099") for line in found] == [True, True]
    assert 'there is no handler "other"' in found[0]
    assert 'there is no instance "all.elsewhere"' in found[1]


def test_an_adapter_without_effect_is_there() -> None:
    tells = resource("handler", "prom", "{compiledAdapter: prometheus}")
    assert lines(ineffective_mixer_actions, tells, NOTHING, mixer_rule("r", "prom", "all")) == []
