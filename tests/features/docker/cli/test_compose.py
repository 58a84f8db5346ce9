from __future__ import annotations

import pytest

from meshd.errors import ConfigError
from tests.support.system.commands import invoke

PROJECT = "services: {web: {}, monitor: {network_mode: host}}"


def test_a_file_and_standard_input_give_the_same_override_and_no_file_changes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "compose.yaml").write_text(PROJECT)
    results = [invoke("compose", "compose.yaml"), invoke("compose", input=PROJECT)]
    assert [each.exit_code for each in results] == [0, 0]
    assert results[0].stdout == results[1].stdout
    assert "\n  web:\n" in results[0].stdout
    assert results[0].stderr.startswith("meshd: monitor stays outside the mesh")
    assert [(each.name, each.read_text()) for each in tmp_path.iterdir()] == [("compose.yaml", PROJECT)]


@pytest.mark.parametrize(("arguments", "message"), [((), "the flag -i"), (("missing.yaml",), "cannot be read")])
def test_a_failure_leaves_a_file_that_compose_refuses(arguments, message):
    result = invoke("compose", *arguments, input="")
    assert isinstance(result.exception, ConfigError)
    assert message in str(result.exception)
    assert "image: ${MESHD_OVERRIDE:?" in result.stdout
