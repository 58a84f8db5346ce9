"""The commands of ``meshd rollout``."""

import json
import os
import socketserver
import sys
import threading
import time
from functools import partial
from tempfile import TemporaryDirectory

from meshd.features.rollouts.deploy.docker import DockerError
from tests.support.builders.resources import resource
from tests.support.fakes.deployments import Engine, service
from tests.support.results import docker_client
from tests.support.results.lost import Remote
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.programs import FREE_PORTS, QUIET, running_forked, until

ROLLOUT = resource("Rollout", "shop", "{stable: v1, manualStart: true}")


def phase_of(remote):
    return json.loads(remote.run("rollout", "status", "shop", "-o", "json"))["phase"]


def with_held_version(trial, *commands):
    """v1 is stable and v2 is held. Then the commands run."""
    remote = Remote(trial, config=ROLLOUT)
    application = trial.enter(ThreadedServer(Handler))
    for version in ("v1", "v2"):
        flags = ("--service", "shop", "--version", version, "--upstream", f":{application.server_port}")
        trial.enter(running_forked(remote.home, "sidecar", *flags, *FREE_PORTS, *QUIET)).wait_for("INFO ready")
    until(lambda: phase_of(remote) == "held")
    for command in commands:
        remote.run("rollout", command, "shop")
    return remote


def waits(*commands, says):
    def scenario(trial):
        trial.run(*with_held_version(trial, *commands).login)
        trial.judge("rollout", "status", "shop", "--wait", "--version", "v2", "--timeout", "1s", says=says)

    return scenario


def changes(command, before, phase, trial):
    remote = with_held_version(trial, *before)
    remote.judge("rollout", command, "shop", says="shop: ")
    assert phase_of(remote) == phase


def is_lost(command, before, phase, trial):
    remote = with_held_version(trial, *before)
    remote.judge_without_response("rollout", command, "shop", hint="rollout status")
    until(lambda: phase_of(remote) == phase)


def does_not_fit(command, trial):
    Remote(trial, config=ROLLOUT).judge("rollout", command, "shop", says="no release")


class RealTimeEngine(Engine):
    @property
    def now(self):
        return time.time()


class EngineHandler(socketserver.StreamRequestHandler):
    def handle(self):
        engine = self.server.engine
        words = json.loads(self.rfile.readline())
        is_helper = "--interactive" in words
        self.respond(lambda: "" if is_helper else engine.run(words))
        for line in map(json.loads, self.rfile):
            self.respond(lambda line=line: line if words[0] == "run" else engine.relay(line.encode()).decode())

    def respond(self, compute):
        with self.server.lock:
            try:
                response = None if self.server.is_down() else compute()
            except DockerError:
                response = None
        self.wfile.write(json.dumps(response).encode() + b"\n")


def deploy(tag, says, remaining, trial, *, stops_docker=False):
    engine, path = RealTimeEngine(), trial.enter(TemporaryDirectory()) + "/engine"
    engine.service = service(image=tag)
    server = trial.enter(socketserver.ThreadingUnixStreamServer(path, EngineHandler))
    server.engine, server.lock, server.daemon_threads = engine, threading.Lock(), True
    server.is_down = lambda: stops_docker and bool(engine.releases)
    threading.Thread(target=partial(server.serve_forever, 0.01), daemon=True).start()
    trial.stack.callback(server.shutdown)
    program = trial.write("bin/docker", f'#!/bin/sh\nexec "{sys.executable}" -IS "{docker_client.__file__}" "$@"\n')
    program.chmod(0o755)
    variables = {"PATH": f"{program.parent}{os.pathsep}{os.environ['PATH']}", "ENGINE": path}
    trial.judge("rollout", "deploy", "web", says=says, variables=variables)
    assert engine.tags == remaining


CHANGES = {
    "start": ((), "progressing"),
    "promote": (("start",), "promoted"),
    "abort": (("start",), "failed"),
    "retry": (("start", "abort"), "progressing"),
}
"""The commands before each one, and the phase after it."""
SCENARIOS = {
    ("rollout status --wait", "yes"): waits("start", "promote", says="v2"),
    ("rollout status --wait", "no"): waits("start", "abort", says="v2 gets no requests"),
    ("rollout status --wait", "unknown"): waits("start", says="did not finish within 1 s"),
    **{(f"rollout {name}", "yes"): partial(changes, name, *states) for name, states in CHANGES.items()},
    **{(f"rollout {name}", "no"): partial(does_not_fit, name) for name in CHANGES},
    **{(f"rollout {name}", "unknown"): partial(is_lost, name, *states) for name, states in CHANGES.items()},
    ("rollout deploy", "yes"): partial(deploy, "v2", "web: ", ["v2"]),
    ("rollout deploy", "no"): partial(deploy, "bad", "The old version stays", ["v1"]),
    ("rollout deploy", "unknown"): partial(deploy, "v2", "finishes the job", ["v1", "v2"], stops_docker=True),
}
