"""``tools/skips.py`` reads the reports of a real pytest."""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path

import pytest

from tests.support.system.programs import run_command
from tools import skips

TESTS = """
import os, pytest

def test_passes(): pass

@pytest.mark.xfail
def test_expected_failure(): assert False

@pytest.mark.skipif("FIRST" in os.environ, reason="needs root")
def test_runs_once(): pass

class TestGroup:
    @pytest.mark.parametrize("name", ["a.b"])
    def test_never(self, name): pytest.skip("needs nginx")
"""


@pytest.mark.slow
def test_only_a_test_that_never_ran_is_skipped(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("folder").mkdir()
    Path("folder/test_some.py").write_text(TESTS)
    Path("folder/test_module.py").write_text("import pytest\npytest.importorskip('absent_library')\n")
    for report, variable in (("first.xml", "FIRST=1"), ("second.xml", "SECOND=1")):
        command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", f"--junit-xml={report}"]
        assert run_command(["env", variable, *command]).returncode == 0
    first, second = skips.read_report(Path("first.xml")), skips.read_report(Path("second.xml"))

    found = skips.skipped_tests([first, second])
    assert found.keys() == {"folder.test_module", "folder.test_some.TestGroup.test_never[a.b]"}
    assert "absent_library" in found["folder.test_module"]
    assert found["folder.test_some.TestGroup.test_never[a.b]"] == "needs nginx"
    assert skips.skipped_tests([first]).keys() - found.keys() == {"folder.test_some.test_runs_once"}
    assert skips.skipped_tests([first], [second]) == skips.skipped_tests([second], [first]) == found
    assert {str(skips.file_of(test, tmp_path)) for test in found} == {"folder/test_module.py", "folder/test_some.py"}


@pytest.mark.parametrize(
    ("test", "message", "is_allowed"),
    [
        ("tests.a.test_b", "needs nginx", True),
        ("tests.a.test_b", "needs root", False),
        ("tests.c", "needs nginx", False),
    ],
)
def test_a_skip_needs_an_entry_with_its_test_and_its_message(test, message, is_allowed):
    text, result = skips.summary({test: message}, [{"tests": "tests.a.*", "message": "nginx", "reason": "No package."}])
    assert result is is_allowed
    assert test in text
    assert ("No package." if is_allowed else message) in text


def test_each_entry_has_a_message_and_a_reason():
    for entry in tomllib.loads(skips.ALLOWED.read_text("utf-8"))["skips"]:
        assert {name for name, text in entry.items() if text} == {"tests", "message", "reason"}
