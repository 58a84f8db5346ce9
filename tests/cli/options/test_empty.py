"""An unset shell variable never selects a default."""

import pytest

from meshd.cli.config.client import read_selector
from meshd.cli.options.empty import needs_value
from meshd.errors import ConfigError
from tests.support.system.commands import invoke


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    "arguments",
    [
        ("apply", "-f", "a.yaml", "--control", ""),
        ("delete", "-f", ""),
        ("rollback", ""),
        ("apply", "-f", "a.yaml", "--since="),
        ("delete", "vs", "--all", "-n", ""),
        ("delete", "vs", "--all", "-l", " "),
        ("get", "--control", ""),
        ("wait", ""),
        ("logout", ""),
        ("token", "create", "shop", "--state", ""),
        ("rollout", "promote", "shop", "-n", ""),
        ("cert", "retry", ""),
    ],
    ids=" ".join,
)
def test_an_empty_value_is_wrong_usage(arguments):
    result = invoke(*arguments)
    assert (result.exit_code, "it is empty" in result.stderr) == (2, True)


@pytest.mark.parametrize("command", ["rollback", "wait", "get"])
def test_an_empty_variable_selects_no_mesh(command):
    variable = f"MESHD_{command.upper()}_CONTROL"
    result = invoke(command, env={variable: ""})
    assert (result.exit_code, f"{variable}: it is empty" in result.stderr) == (2, True)


@pytest.mark.parametrize(
    "words", [("dr,", "--all"), (",", "--all"), ("dr", "/web"), ("dr", "shop/"), ("dr//web",)], ids=" ".join
)
def test_an_empty_part_of_a_name_deletes_nothing(words):
    result = invoke("delete", *words)
    assert (result.exit_code, "is empty in" in result.stderr) == (2, True)


@pytest.mark.parametrize("selector", [",", "app=web,", ",app=web", "a=b,,c=d", "a=b, "])
def test_an_empty_condition_selects_nothing(selector):
    with pytest.raises(ConfigError, match="is not a label selector"):
        read_selector(selector)


def test_some_empty_values_have_a_meaning():
    assert not needs_value("publish", "host_header")
    assert not needs_value("rollout promote", "version")
