"""No line that fails counts as started, and no worker or migration counts as failed."""

import pytest

from meshd.app.proxy.port_choice import PortProtocol
from meshd.features.up.cli.health import check_process
from meshd.features.up.lines import OwnAddress
from meshd.features.up.procfile import Entry, parse_procfile
from meshd.features.up.states import Progress, exited_state, is_server, running_state
from meshd.net.address import Address

ENTRIES = parse_procfile(
    "web: API=${MESH_MY_API_URL:-x} vite\nmy_api: uvicorn\ndb: postgres -p $PORT\nrelease: migrate $PORT $MESH_DB_PORT\n"
    "worker: celery $PORTAL $DB_PORT\ncss: tailwind\n",
    "Procfile",
)
BY_NAME = {entry.name: entry for entry in ENTRIES}


def test_the_procfile_shows_which_lines_are_servers():
    assert [entry.name for entry in ENTRIES if is_server(entry, ENTRIES)] == ["web", "my_api", "db"]


@pytest.mark.parametrize(
    ("name", "reports", "age", "state", "is_started"),
    [
        ("web", [], 1, "starting", False),
        ("web", [None], 59, "starting", False),
        ("web", [None], 60, "failed", False),
        ("web", [None, "unknown", "http"], 99, "serving", True),
        ("web", ["unknown", "tcp"], 40, "starting", False),
        ("web", ["http", None], 20, "failed", False),
        ("db", ["unknown", "tcp"], 40, "serving", True),
        ("release", ["http"], 99, "starting", False),
        ("worker", [], 2, "running", False),
        ("worker", [], 3, "running", True),
        ("css", [None], 9, "running", False),
        ("css", [], 11, "running", False),
        ("css", [None], 11, "running", True),
        ("css", ["unknown"], 11, "starting", False),
    ],
)
def test_a_line_that_runs(name, reports, age, state, is_started):
    progress, entry = Progress(began=0), BY_NAME[name]
    for protocol in reports:
        own = protocol and OwnAddress(Address("127.0.0.1", 8000), False, PortProtocol(protocol))
        progress = progress.with_address(own, name)
    process = running_state(entry, progress, age, must_listen=is_server(entry, ENTRIES), gateway_port=15080)
    assert (process.state, process.is_started) == (state, is_started)
    line = check_process(process)
    assert (line.state == "error", bool(line.unknown)) == (state == "failed", state == "starting")


@pytest.mark.parametrize(
    ("code", "must_listen", "state"), [(0, False, "done"), (0, True, "failed"), (3, False, "failed")]
)
def test_a_line_that_has_exited(code, must_listen, state):
    process = exited_state(Entry("job", "true"), code, must_listen=must_listen)
    assert (process.state, process.is_started, process.exit_code) == (state, state == "done", code)
