"""An operator on another machine, whose connection breaks after the control plane has made a change."""

import json
import select
import socket
import socketserver
import threading
from contextlib import suppress
from functools import partial

from tests.support.system.programs import finished_forked, running_control


class Relay(socketserver.ThreadingTCPServer):
    """Forwards connections. Once ``is_cut()`` is true, it closes them in place of the server's next bytes."""

    daemon_threads = True

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), RelayHandler)
        self.target = ("127.0.0.1", port)
        self.is_cut = lambda: False
        self.url = f"https://127.0.0.1:{self.server_address[1]}"

    def __enter__(self):
        threading.Thread(target=partial(self.serve_forever, 0.01), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class RelayHandler(socketserver.BaseRequestHandler):
    def handle(self):
        with suppress(OSError), socket.create_connection(self.server.target) as upstream:
            other = {self.request: upstream, upstream: self.request}
            while True:
                for source in select.select(list(other), [], [])[0]:
                    data = source.recv(65536)
                    if not data or (source is upstream and self.server.is_cut()):
                        return
                    other[source].sendall(data)


class Remote:
    """A control plane with another home directory, to which the user of a trial can log in."""

    def __init__(self, trial, config=""):
        self.trial, self.home = trial, trial.home / "server"
        control = trial.enter(running_control(self.home, config=config))
        self.relay = trial.enter(Relay(int(control.wait_for(r"serving api=https://\S+:(\d+)")[1])))
        operator = json.loads(self.run("operator", "add", "anna", "--role", "admin", "-o", "json"))
        self.credential = trial.write("credential", operator["credential"])
        self.login = ("login", self.relay.url, "--ca-hash", operator["ca_hash"], "--credential-file", self.credential)

    def run(self, *arguments):
        """The output of a command on the machine of the control plane."""
        code, output = finished_forked(self.home, *map(str, arguments))
        assert code == 0, output
        return output

    def judge(self, *arguments, says, **options):
        """Run a change as the operator. Its output must first name the mesh."""
        self.trial.run(*self.login)
        self.trial.judge(*arguments, says=f"(?s)changing the mesh at {self.relay.url}\n.*{says}", **options)

    def judge_without_response(self, *arguments, hint, **options):
        """The same, but the response is lost. ``hint``: the command that shows the result."""
        audit_log = self.home / "state/audit.log"
        before = audit_log.read_bytes()
        self.relay.is_cut = lambda: audit_log.read_bytes() != before
        address = self.relay.url.removeprefix("https://")
        self.judge(*arguments, says=f"may have been made.*`meshd {hint} --control {address}`", **options)
