"""Lists of callers that are kept beside the configuration: checked and explained with it."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd.unknown import UnknownResult
from tests.support.builders.resources import app_service, deployment, joined, resource
from tests.support.system.commands import invoke

MESH = joined(
    app_service("reviews", "{name: http, port: 9080}"),
    deployment("reviews", "app: reviews", "serviceAccountName: reviews"),
    resource("AccessList", "robots", "{by: source.principal, file: robots.txt, action: %s}"),
)
CALL = ("GET", "http://reviews:9080/", "--from", "default/reviews")


def run(folder: Path, *arguments: str, action: str = "DENY") -> tuple[int, str]:
    (folder / "mesh.yaml").write_text(MESH % action)
    result = invoke(*arguments)
    return result.exit_code, " ".join(result.output.split())


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_an_explanation_names_the_lists_line(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "robots.txt").write_bytes("# robots\r\n*/sa/reviews\r\n".encode(encoding))
    code, printed = run(tmp_path, "explain", *CALL, "--file", str(tmp_path))
    assert code == 3
    assert "sa/reviews is on the list (line 2 of robots.txt)" in printed


@pytest.mark.slow
@pytest.mark.parametrize("text", [None, "who knows?"])
def test_without_a_good_one_it_says_that_the_proxy_looks(tmp_path: Path, text: str | None) -> None:
    if text is not None:
        (tmp_path / "robots.txt").write_text(text)
    for action in ("ALLOW", "DENY"):
        (tmp_path / "mesh.yaml").write_text(MESH % action)
        result = invoke("explain", *CALL, "--file", str(tmp_path))
        assert isinstance(result.exception, UnknownResult)
        assert "the proxy also uses robots.txt, which this explanation does not load" in str(result.exception)


@pytest.mark.slow
def test_an_analysis_names_the_wrong_line(tmp_path: Path) -> None:
    (tmp_path / "robots.txt").write_text("*/sa/robot\nwho knows?\n")
    code, printed = run(tmp_path, "analyze", str(tmp_path))
    assert code != 0
    assert "MD0105" in printed
    assert (
        "proxies cannot load this list of AccessList default/robots: line 2: 'who knows?' is not a principal" in printed
    )
    (tmp_path / "robots.txt").write_text("*/sa/robot\n")
    assert "MD0105" not in run(tmp_path, "analyze", str(tmp_path))[1]
