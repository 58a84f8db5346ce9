"""The manual's filter for API keys, and its steps on each platform. ``key_scenario.py`` then tests it."""

from __future__ import annotations

import re
import secrets
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.system.pages import example, read_page
from tests.support.system.programs import output_of

PAGE = "operate/threaded-filters.md"
ADAPTER = example(PAGE, "kind: Adapter")
SCENARIO = "/usr/bin/python3 key_scenario.py"
PROBE = """
import sqlite3
import psycopg
from meshd.policy import Answer

def adapter(request):
    return Answer(200, f"driver: {psycopg.pq.__impl__}")
"""
"""A filter that shows whether a proxy can load compiled code."""
MARKS = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not Path("/usr/lib/postgresql").is_dir(), reason="PostgreSQL is not installed"),
]


def manual_steps(heading, tab):
    """The blocks of commands in one tab of a section."""
    section = read_page("operate/python-filters.md").split(f"\n## {heading}\n")[1]
    text = section.split(f"/// tab | {tab}\n")[1].partition("\n///\n")[0]
    return re.findall(r"(?s)```sh example\n(.*?)```", text)


def write_files(directory, database_host, tab):
    """Create ``adapters`` with its libraries. pip runs here, because the test machines have no route to a registry."""
    (directory / "adapters").mkdir()
    (directory / "adapters/keys.py").write_text(re.search(r"(?s)```python\n(.*?)```", read_page(PAGE))[1])
    (directory / "adapters/probe.py").write_text(PROBE)
    (directory / "database-url").write_text(f"postgresql://postgres:{secrets.token_hex()}@{database_host}/postgres")
    shutil.copy(Path(__file__).with_name("key_scenario.py"), directory)
    (install,) = manual_steps("Add a library", tab)
    install = install.replace("sudo ", "").replace("/etc/meshd/", "").replace("python3 ", f"{sys.executable} ")
    output_of(["sh", "-ec", install], cwd=directory)


def run_scenario(node, arguments):
    """Run it on a node or an engine. `pytest -rP` shows its figures."""
    done = node.attempt(f"{SCENARIO} {arguments}", timeout=1200)
    assert done.returncode == 0, done.stderr + node.state()
    sys.stdout.write(done.stdout)
