"""Disturbs the manual's filter for API keys under steady requests: ``python3 key_scenario.py URL FILE [COMMAND]``.

It runs as root on a test machine, with the system's Python, and starts PostgreSQL at the address in ``database-url``.
FILE is the filter, and COMMAND deploys a change of it. It prints the seconds of each recovery, and does not judge them.
"""

import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import urlsplit

RELOADS, CLIENTS, PATIENCE = 50, 4, 180
OUTAGES = (3, 20)
"""Seconds. Only the second one is long enough for the proxy to replace a stuck process."""


def until(condition, problem):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, problem()
        time.sleep(0.2)


class Database:
    def __init__(self, url, directory):
        self.url, self.directory = url, directory
        self.programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        shutil.chown(directory, "nobody")
        self.run("initdb", "--no-sync", "--auth=trust", "--username=postgres", ".")
        (directory / "pg_hba.conf").write_text("host all all all trust\n")

    def run(self, program, *arguments):
        command = [self.programs / program, *arguments]
        return subprocess.check_output(command, user="nobody", cwd=self.directory, text=True, env={"PGDATA": "."})

    def query(self, text):
        return self.run("psql", "-Atc", text, self.url).split()

    def start(self):
        self.run("pg_ctl", "start", "--log=log", f"--options=-F -h {urlsplit(self.url).hostname} -k ''")

    def stop(self):
        self.run("pg_ctl", "stop", "--mode=fast")

    def signal(self, number):
        server = (self.directory / "postmaster.pid").read_text().split()[0]
        os.kill(int(server), number)
        for pid in subprocess.check_output(["pgrep", "--parent", server]).split():
            with suppress(ProcessLookupError):
                os.kill(int(pid), number)

    def connections(self):
        return set(self.query("select pid from pg_stat_activity where client_port > 0 and pid <> pg_backend_pid()"))


class Clients:
    def __init__(self, url):
        self.url = urlsplit(url)
        self.results = []

    def send(self, key):
        with closing(http.client.HTTPConnection(self.url.netloc, timeout=PATIENCE)) as connection:
            try:
                connection.request("GET", "/", headers={"host": "shop.localhost", "x-api-key": key})
                response = connection.getresponse()
                return response.status, response.read().decode(), response.getheader("x-meshd-reason")
            except (OSError, http.client.HTTPException) as error:
                return 0, "", repr(error)

    def repeat(self):
        while True:
            result = self.send("good")
            self.results.append((time.monotonic(), result))
            time.sleep(0.2)

    def wait_refusal(self, text):
        until(lambda: self.send("bad")[:2] == (403, f"{text}\n"), lambda: self.send("bad"))

    def failures(self, since):
        return [(at, result) for at, result in self.results if at > since and result[0] != 200]

    def measure_recovery(self):
        """The seconds until the first of 20 successes in a row."""
        start = time.monotonic()

        def successes():
            last_failure = max((at for at, _ in self.failures(start)), default=start)
            return [at for at, _ in self.results if at > last_failure]

        until(lambda: len(successes()) >= 20, lambda: self.results[-3:])
        return round(successes()[0] - start, 1)


def find_children(database):
    """The processes of filters that use this database."""
    pids = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_child = b"\0meshd.policy.adapters.child\0" in (process / "cmdline").read_bytes()
            if is_child and (process / "root/etc/meshd/adapters/database-url").read_text() == database.url:
                pids.append(int(process.name))
    return pids


def reload_often(database, clients, file, deploy):
    code, start = file.read_text(), time.monotonic()
    for number in range(RELOADS):
        old_connections = database.connections()
        file.write_text(code.replace("unknown API key", f"version {number}"))
        subprocess.run(["sh", "-ec", deploy], check=True, stdout=subprocess.DEVNULL)
        clients.wait_refusal(f"version {number}")
    assert not clients.failures(start), clients.failures(start)
    assert old_connections
    until(lambda: not old_connections & database.connections(), database.connections)
    until(lambda: len(find_children(database)) == 1, lambda: find_children(database))
    return {"requests": len(clients.results), "connections": len(database.connections())}


def disturb(database, clients):
    outages = {
        "pause": (lambda: database.signal(signal.SIGSTOP), lambda: database.signal(signal.SIGCONT)),
        "restart": (database.stop, database.start),
    }
    seconds = {}
    for name, (begin, end) in outages.items():
        for duration in OUTAGES:
            begin()
            time.sleep(duration)
            status = clients.send("good")[0]
            end()
            assert status == 500
            seconds[f"{name} of {duration} s"] = clients.measure_recovery()
    until(lambda: len(find_children(database)) == 1, lambda: find_children(database))
    os.kill(find_children(database)[0], signal.SIGKILL)
    seconds["kill"] = clients.measure_recovery()
    return seconds


def main(url, file, deploy="true"):
    with tempfile.TemporaryDirectory() as directory:
        database, clients = Database(Path("database-url").read_text(), Path(directory)), Clients(url)
        database.start()
        try:
            database.query("create table api_keys as select 'good' as key")
            clients.wait_refusal("unknown API key")
            for _ in range(CLIENTS):
                threading.Thread(target=clients.repeat, daemon=True).start()
            clients.measure_recovery()
            report = reload_often(database, clients, Path(file), deploy) | disturb(database, clients)
        finally:
            database.stop()
    sys.stdout.write(json.dumps(report) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
