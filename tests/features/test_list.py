"""The list of features agrees with their packages and with its callers. No type checker follows its names."""

import ast
import inspect

import pytest

from meshd import features
from meshd.cli.commands import COMMANDS
from meshd.errors import ConfigError
from meshd.features import FEATURES, load_part
from tests.support.features import PACKAGE

PARTS = [(name, part) for name, feature in FEATURES.items() for part in feature.parts]
NAMED_BY_VARIABLE = {"filter", "proxy", "cleaner"}


def is_call_of(node, function):
    return isinstance(node, ast.Call) and getattr(node.func, "id", "") == function


def constants(call):
    return tuple(getattr(argument, "value", None) for argument in call.args)


@pytest.fixture(scope="module")
def nodes():
    sources = (path.read_text("utf-8") for path in PACKAGE.rglob("*.py"))
    return [node for source in sources if "load_part" in source for node in ast.walk(ast.parse(source))]


def test_each_package_has_an_entry():
    packages = [path.parent.name for path in (PACKAGE / "features").glob("*/__init__.py")]
    assert sorted(packages) == sorted(FEATURES)


def test_each_command_has_a_place_in_the_help():
    for name, feature in FEATURES.items():
        for command in feature.commands:
            assert COMMANDS[command.name].target == f"meshd.features.{name}.{command.target}"


@pytest.mark.parametrize(("feature", "part"), PARTS)
def test_each_part_exists(feature, part):
    assert load_part(feature, part)


def test_the_core_asks_for_exactly_the_listed_parts(nodes):
    named = {constants(node) for node in nodes if is_call_of(node, "load_part")}
    shared = {constants(node)[0] for node in nodes if is_call_of(node, "load_parts")} | NAMED_BY_VARIABLE
    asked = {(feature, part) for feature, part in named if feature in FEATURES and isinstance(part, str)}
    assert asked == {(feature, part) for feature, part in PARTS if part not in shared}


def test_each_call_of_a_part_fits_its_parameters(nodes):
    calls = [node for node in nodes if isinstance(node, ast.Call) and is_call_of(node.func, "load_part")]
    for call in calls:
        if constants(call.func) in PARTS:
            signature = inspect.signature(load_part(*constants(call.func)))
            assert signature.bind(*call.args, **{keyword.arg: keyword for keyword in call.keywords})


def test_a_part_of_a_missing_feature_is_an_error_for_users(monkeypatch):
    monkeypatch.setattr(features, "FEATURES", {})
    with pytest.raises(ConfigError, match="the feature 'mixer' is missing"):
        load_part("mixer", "filter")
