"""``make test-changed`` selects the tests that are nearest to a change."""

import pytest

from tests.support.system.paths import ROOT
from tools import changes

SOURCES = {
    "meshd/a/low.py": "",
    "meshd/a/high.py": "def f():\n    from meshd.a.low import g",
    "meshd/b/alone.py": "",
    "tests/a/conftest.py": "",
    "tests/a/test_low.py": "",
    "tests/a/test_high.py": "",
    "tests/b/test_direct.py": "from meshd.a import (\n    other as alone,\n    low,\n)",
    "tests/c/test_helped.py": "import tests.support.helper",
    "tests/c/test_page.py": 'PAGE = ROOT / "docs/guide.md"',
    "tests/c/test_golden.py": 'CASES = ROOT / "tests" / "golden"',
    "tests/c/test_deleted.py": "from meshd.gone import f",
    "tests/c/test_slow.py": "from meshd.a import low\npytestmark = [needs_linux, pytest.mark.slow]",
    "tests/tutorials/test_node.py": "from meshd.a import low",
    "tests/support/helper.py": "from meshd.a.high import f",
}


def selected(*changed, sources=SOURCES):
    return {path.rpartition("test_")[2].removesuffix(".py") for path in changes.select_tests(set(changed), sources)}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("meshd/a/low.py", "low direct high helped"),
        ("meshd/a/high.py", "high helped"),
        ("meshd/b/alone.py", "direct"),
        ("meshd/b/static/page.js", "direct"),
        ("meshd/gone.py", "deleted"),
        ("tests/a/test_low.py", "low"),
        ("tests/a/test_removed.py", ""),
        ("tests/a/conftest.py", "low high"),
        ("tests/support/helper.py", "helped"),
        ("tests/golden/new/case.yaml", "golden"),
        ("docs/guide.md", "page"),
        ("LICENSE", ""),
        ("pyproject.toml", "low high direct helped page golden deleted"),
    ],
)
def test_selection(changed, expected):
    assert selected(changed) == set(expected.split())


def test_only_the_first_step_may_exceed_the_limit(monkeypatch):
    monkeypatch.setattr(changes, "MAX_TEST_FILES", 1)
    assert selected("meshd/a/low.py") == {"low", "direct"}


def test_the_nearest_tests_of_a_large_step_fill_the_selection(monkeypatch):
    far = ("tests/a/b/test_near.py", "tests/a/test_far.py", "tests/c/test_low_values.py")
    sources = {"meshd/high.py": "import meshd.a.b.low", **dict.fromkeys(far, "import meshd.high")}
    monkeypatch.setattr(changes, "MAX_TEST_FILES", 2)
    assert selected("meshd/a/b/low.py", sources=sources) == {"near", "low_values"}


def test_the_checks_of_the_project_follow_their_files():
    checks = {path: "" for paths in changes.PROJECT_CHECKS.values() for path in paths}
    assert [path for path in checks if not (ROOT / path).exists()] == []
    assert selected(".ci/runner.sh", sources=checks) == {"stages"}
    assert selected("docs/new.md", sources=checks) == {"pages", "metrics_page"}
    assert selected("meshd/config/new.py", sources=checks) >= {"layers", "crds", "pages"}
