"""Chromium browses real sites through a good release, a bad one and a return."""

from __future__ import annotations

import json
import math
import shlex
import sys
from collections import Counter
from itertools import groupby
from pathlib import Path

ROOT = Path(__file__).parents[3]


def never():
    return math.inf


def browse(machine, url, command, verdict, orders, last_stop=never):
    """Check the visits during a release. ``orders``: the sequences of versions that a visitor may see."""
    program = shlex.join([sys.executable, "-m", "tests.support.sites.browse", url, command])
    done = machine.attempt(f"PYTHONPATH={ROOT} {program}", timeout=700)
    assert done.returncode == 0, done.stderr
    visitors = json.loads(done.stdout)
    seen = Counter((name.split()[0], each["page"], each.get("part")) for name in visitors for each in visitors[name])
    print(done.stderr[-1500:], seen)  # noqa: T201 - for `pytest -s`
    assert verdict in done.stderr
    stopped_at = last_stop()
    for name, visits in visitors.items():
        versions = [version for version, _ in groupby(visit["page"] for visit in visits)]
        assert " ".join(versions) in orders, name
        assert sum(visit["is_new_session"] for visit in visits) <= len(versions), name
        mixed = [visit for visit in visits if visit["page"] not in ("bad", visit.get("part", visit["page"]))]
        for visit in mixed:
            assert visit["page"] != versions[-1], name
            assert visit["ended_at"] >= stopped_at, name


def release_all(machine, url, command, last_stop=never):
    """``command`` releases the version in ``$TAG``, and prints the verdict.

    ``last_stop`` returns when the platform has stopped the old version, if it does so while its pages are open.
    """
    browse(machine, url, f"export TAG=v2; {command}", "v2 was promoted", ["v1 v2"], last_stop)
    browse(machine, url, f"export TAG=bad; {command}", "bad was rolled back", ["v2", "v2 bad v2"], last_stop)
    browse(machine, url, f"export TAG=v1; {command}", "v1 is stable", ["v2 v1"], last_stop)
