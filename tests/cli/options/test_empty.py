"""An unset shell variable never selects a default."""

import pytest

from meshd.cli.options.empty import needs_value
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


def test_an_empty_variable_selects_no_mesh_for_a_change():
    result = invoke("rollback", env={"MESHD_ROLLBACK_CONTROL": ""})
    assert (result.exit_code, "MESHD_ROLLBACK_CONTROL: it is empty" in result.stderr) == (2, True)


def test_some_empty_values_have_a_meaning():
    assert not needs_value("publish", "host_header")
    assert not needs_value("rollout promote", "version")
