"""The response time of a Django page with PostgreSQL: without sidecars, with them, and without ``tcpConnectionReuse``."""

from __future__ import annotations

import os
import shutil
import statistics
import subprocess
import time
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Final

from benchmarks.figures import Figure
from benchmarks.lab import LOAD_CPU, PATIENCE, Lab, free_port
from benchmarks.pair import meshd_pair

PAGES_PER_ROUND: Final = 40
PAUSE: Final = 0.01
"""Seconds between two pages, so that the end of one connection does not delay the next."""


def latency(lab: Lab) -> list[Figure]:
    """One visitor, whose requests take the three ways to the database in turn."""
    programs = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if not programs or not _has_django():
        lab.say("# django: skipped, it needs Debian's postgresql, and a gunicorn with Django and psycopg")
        return []
    database = _start_postgresql(lab, programs[-1].parent)
    ports = {
        "without sidecars": database,
        "without reuse": _start_sidecars(lab, database, reuse=False),
        "two sidecars": _start_sidecars(lab, database, reuse=True),
    }
    site = free_port()
    variable = f"DATABASE_PORTS={','.join(map(str, ports.values()))}"
    command = ["env", variable, "gunicorn", "--preload", "--bind", f"127.0.0.1:{site}", "benchmarks.django_site"]
    lab.start("gunicorn", command, site, cpu=LOAD_CPU)
    times_ms: dict[str, list[float]] = {name: [] for name in ports}
    for _ in range(PAGES_PER_ROUND * lab.terms.rounds):
        for name, port in ports.items():
            times_ms[name].append(1000 * _time_page(site, port))
            time.sleep(PAUSE)
    figures = []
    for name, values in times_ms.items():
        deciles = statistics.quantiles(values, n=10)
        figures.append(Figure(f"Django page, {name}: p50", deciles[4], "ms"))
        figures.append(Figure(f"Django page, {name}: p90", deciles[8], "ms"))
    return figures


def _has_django() -> bool:
    if not shutil.which("gunicorn"):
        return False
    command = ["gunicorn", "--check-config", "django.db.backends.postgresql.base:DatabaseWrapper"]
    return subprocess.run(command, check=False, capture_output=True).returncode == 0


def _start_postgresql(lab: Lab, programs: Path) -> int:
    data, port = lab.folder / "postgresql", free_port()
    data.mkdir()
    as_user = []
    if os.geteuid() == 0:
        # PostgreSQL refuses to run as root.
        shutil.chown(data, "nobody")
        as_user = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
    create = [
        str(programs / "initdb"),
        "--no-sync",
        "--auth=trust",
        "--username=postgres",
        "--encoding=UTF8",
        str(data),
    ]
    subprocess.run([*as_user, *create], check=True, stdout=subprocess.DEVNULL, cwd=lab.folder)
    serve = [str(programs / "postgres"), "-D", str(data), "-k", str(data), "-h", "127.0.0.1", "-p", str(port)]
    lab.start("postgresql", [*as_user, *serve], port, cpu=LOAD_CPU)
    return port


def _start_sidecars(lab: Lab, database: int, *, reuse: bool) -> int:
    inbound, outbound = free_port(), free_port()
    meshd_pair(
        lab, "tcp", {"BACKEND": database, "INBOUND": inbound, "ENDPOINT": inbound, "OUTBOUND": outbound}, reuse=reuse
    )
    deadline = time.monotonic() + PATIENCE
    while subprocess.run(["pg_isready", "--quiet", "--host=127.0.0.1", f"--port={outbound}"], check=False).returncode:
        if time.monotonic() > deadline:
            raise SystemExit("PostgreSQL does not respond through the sidecars")
        time.sleep(0.1)
    return outbound


def _time_page(site: int, database: int) -> float:
    started = time.perf_counter()
    with closing(HTTPConnection("127.0.0.1", site, timeout=PATIENCE)) as connection:
        connection.request("GET", f"/{database}")
        response = connection.getresponse()
        if response.status != HTTPStatus.OK or b"200 users" not in response.read():
            raise SystemExit(f"the page is wrong, with the status {response.status}")
    return time.perf_counter() - started
