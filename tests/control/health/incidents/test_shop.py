"""Incidents among real processes, with PostgreSQL and Chromium: ``check`` and the console name the right place."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    pytest.mark.skipif(not Path("/usr/lib/postgresql").exists(), reason="needs the package postgresql"),
    pytest.mark.skipif(not shutil.which("chromium"), reason="needs the package chromium"),
]

PLACES = {
    "locked_table": "db",
    "table_locked_for_good": "db",
    "database_down": "db",
    "connections_used_up": "db",
    "one_instance_fails": "stock",
    "one_instance_is_slow": "stock",
    "crash_loop": "stock",
    "retry_storm": "stock",
    "pool_is_full": "pay",
    "outside_certificate_expired": "bank.example.com",
    "outside_dns_broken": "bank.example.com",
    "outside_limit": "rates.example.com",
    "wrong_route": "web",
    "policy_locks_out": "pay",
    "noisy_client": "pay",
    "already_ended": "pay",
    "new_version_fails_on_one_path": "stock",
    "hung_process": "pay",
    "host_lost": "stock",
}


def looks(*names):
    """Yield the name of each incident, the lines about incidents, and the text of the console."""
    # The user of PostgreSQL cannot enter the directories of pytest.
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        isolation = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        command = [*isolation, sys.executable, Path(__file__).with_name("shop.py"), *names]
        output = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, check=True).stdout
    for look in map(json.loads, output.splitlines()):
        yield look["name"], [line for line in look["check"] if line["part"] == "incidents"], look["console"]


# Each half takes over 20 minutes, and can be repeated alone.
@pytest.mark.parametrize("names", [list(PLACES)[:10], list(PLACES)[10:]], ids=["first_half", "second_half"])
def test_the_first_line_names_the_place(names):
    for name, lines, console in looks(*names):
        if name:
            assert lines[0]["text"].startswith(f"{PLACES[name]}: "), (name, lines)
            # Callers stop using a lost host after some time.
            if name != "host_lost":
                assert (lines[0]["state"] == "ok") == (name == "already_ended"), (name, lines)
            assert f"{PLACES[name]}: " in console, name


def test_twenty_healthy_minutes():
    assert not [lines for _, lines, _ in looks(*["healthy"] * 15) if lines]
