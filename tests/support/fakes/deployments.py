"""A ``docker`` command with one project, and a control plane whose verdict depends on the tag."""

import json
import re
from datetime import UTC, datetime
from subprocess import CompletedProcess

import attrs
import trio

from meshd.errors import ConfigError
from meshd.features.docker.capture.containers import COMPOSE_PROJECT, COMPOSE_SERVICE, INJECT, ROLE, ROLLOUT
from meshd.features.rollouts.deploy.docker import Docker, DockerError
from meshd.features.rollouts.deploy.messages import MeshState, Sidecar
from meshd.features.rollouts.deploy.project import CONFIG_HASH, Replica, Service
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.messages.rollouts import (
    ABORT,
    ACCEPT,
    DEPLOY,
    FAILED,
    NO_REQUESTS,
    PROGRESSING,
    PROMOTED,
    REPORT_FAILURE,
    RETRY,
    RETURNED,
    STABLE,
    UNJUDGED,
    InactiveVersion,
    RolloutRequest,
    RolloutRow,
    RunningBuild,
)

HOST = "web.shop.svc.cluster.local"
LABELS = {INJECT: "true", ROLLOUT: "true"}
VERDICT_TIME = 4


def inspected(name, tag, *, state="running", created=1, labels=LABELS, **fields):
    own = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: name.split("-")[1], CONFIG_HASH: f"hash-{tag}"}
    return {
        "Id": f"{name}@{created}",
        "Name": f"/{name}",
        "Image": tag,
        "Created": datetime.fromtimestamp(created, UTC).isoformat(),
        "State": {"Status": state, "Running": False, "StartedAt": "", "ExitCode": 3},
        "RestartCount": 0,
        "Config": {"Image": tag, "Labels": own | labels},
        "HostConfig": {},
    } | fields


def replica(name="shop-web-1", tag="v1", **fields):
    return Replica.of(inspected(name, tag, **fields))


def service(**settings):
    services = {"web": {"image": "v2", "labels": LABELS} | settings}
    return Service("web", {"name": "shop", "services": services, "volumes": {"data": {"name": "shop_data"}}})


def sidecar_of(replica, *, is_ready=True):
    node, build = f"web.{replica.name}.myserver.15006", replica.container.image
    return Sidecar(node=node, service="web", build=build, created=int(replica.created), is_ready=is_ready)


@attrs.define
class FakeHelper:
    respond: object
    close: object = lambda: None

    async def exchange(self, line):
        await trio.lowlevel.checkpoint()
        return self.respond(line)

    async def aclose(self):
        self.close()


class Engine:
    """The tag `bad` fails its calls, `crash` exits, `quiet` gets no verdict, and `missing` cannot be pulled."""

    def __init__(self, count=1, **fields):
        self.containers = [inspected(f"shop-web-{n + 1}", "v1", **fields) for n in range(count)]
        self.control = inspected("meshd-mesh-1", "meshd", labels={ROLE: "control", COMPOSE_PROJECT: "meshd"})
        self.service = service()
        self.row = RolloutRow("web", "shop", HOST, STABLE, "", "v1")
        self.commands, self.releases, self.failures, self.other_projects = [], [], [], []
        self.is_locked, self.has_rollout, self.is_reachable = False, True, True
        self.wanted, self.formerly_stable, self.knows_deploy = [], set(), True
        self.dry_run = ""
        self.after_command = lambda: None

    @property
    def now(self):
        return 1000 + trio.current_time()

    @property
    def replicas(self):
        return [each for each in map(Replica.of, self.containers) if each.service == "web"]

    @property
    def tags(self):
        return [each.container.image for each in self.replicas]

    def run(self, words):
        self.commands.append(words)
        by_id = {each["Id"]: each for each in (*self.containers, *self.other_projects, self.control)}
        match words:
            case ["ps", *_, last] if COMPOSE_SERVICE in last or INJECT in last:
                return " ".join(by_id)
            case ["ps", *_, last] if last.startswith("label="):
                return " ".join(each["Id"] for each in ([self.control] if ROLE in last else self.containers))
            case ["ps", *_, "--format={{.Image}}"]:
                return "meshd"
            case ["ps", *_]:
                return "running" * self.is_locked
            case ["container", "inspect", *identifiers]:
                return json.dumps([by_id[each] for each in identifiers])
            case ["image", *_, tag]:
                return tag
            case ["compose", *rest]:
                return self.compose(rest)
            case ["stop", identifier]:
                self.stop(by_id[identifier])
            case ["rm", identifier]:
                self.containers.remove(by_id[identifier])
            case ["top", identifier]:
                return f"{by_id[identifier]['Image']}: master process"
            case ["logs", *_]:
                return "the last line\x1b"
        return "0"

    def stop(self, container):
        was_running, container["State"]["Status"] = container["State"]["Status"] == "running", "exited"
        serving = {self.row.stable, self.row.canary if self.row.phase == PROGRESSING else None}
        if was_running and container["Image"] in serving:
            assert any(each.is_running and each.container.image == container["Image"] for each in self.replicas)

    def compose(self, words):
        tag = self.service.image
        if "config" in words:
            return json.dumps(self.service.config) if "--format=json" in words else f"web hash-{tag}"
        if "--dry-run" in words or words[-1] != "web":
            return self.dry_run
        if tag == "missing":
            raise DockerError
        assert "--no-recreate" in words
        count = int(re.search(r"--scale=web=(\d+)", " ".join(words))[1])
        assert count >= len(self.replicas)
        while len(self.replicas) < count:
            number = 1 + max((int(each.name.split("-")[2]) for each in self.replicas), default=0)
            self.containers.append(inspected(f"shop-web-{number}", tag, state="created", created=self.now))
        for each in self.containers if "--detach" in words else ():
            if "--no-deps" in words and "-web-" not in each["Name"]:
                continue
            each["State"].update(Status="exited" if each["Image"] == "crash" else "running", StartedAt=str(self.now))
            if each["Image"] == "crash" and Replica.of(each).service in self.service.jobs:
                raise DockerError
        return ""

    def relay(self, line):
        if not self.is_reachable:
            raise DockerError("the container is restarting")
        sidecars = tuple(sidecar_of(each) for each in self.replicas if each.is_running)
        ready = {each.build for each in sidecars}
        self.judge(ready)
        try:
            if line:
                self.apply(read(RolloutRequest, line))
        except ConfigError as error:
            return write(MeshState(problem=str(error), is_rejected=True))
        row = attrs.evolve(self.row, builds=tuple(RunningBuild(each, each) for each in ready))
        if (row.phase, row.canary) == (PROGRESSING, "quiet") and self.now >= row.since + VERDICT_TIME:
            row = attrs.evolve(row, needs_probes=True, unjudgeable="it had too few requests")
        return write(MeshState(rollouts=(row,) * self.has_rollout, sidecars=sidecars))

    def apply(self, request):
        if request.action == REPORT_FAILURE:
            self.failures.append(request.reason)
        elif request.action == DEPLOY and self.knows_deploy:
            self.wanted.append((request.version, request.replicas))
            if request.version in self.formerly_stable - {self.row.stable}:
                self.promote(request.version, STABLE, RETURNED)
        elif request.action == ACCEPT:
            self.promote(request.version, UNJUDGED, NO_REQUESTS)
        elif request.action == RETRY:
            self.begin(request.version)
        elif request.action == ABORT and self.row.phase == PROGRESSING:
            self.fail(request.reason)
        else:
            raise ConfigError("no release is in progress")

    def judge(self, ready):
        row = self.row
        if new := ready - {row.stable, row.canary, *(each.version for each in row.inactive)}:
            self.begin(new.pop())
        elif row.phase == PROGRESSING and self.now >= row.since + VERDICT_TIME:
            if row.canary == "bad":
                self.fail("its requests failed")
            elif row.canary != "quiet":
                self.promote(row.canary)

    def begin(self, version):
        self.releases.append(version)
        inactive = [each for each in self.row.inactive if each.version != version]
        if self.row.phase == PROGRESSING:
            inactive.append(InactiveVersion(self.row.canary, "it was replaced", standby=True))
        self.enter(PROGRESSING, inactive, canary=version)

    def fail(self, reason):
        self.enter(FAILED, [*self.row.inactive, InactiveVersion(self.row.canary, reason, failed=True)])

    def promote(self, version, phase=PROMOTED, cause=""):
        self.formerly_stable.add(self.row.stable)
        inactive = [each for each in self.row.inactive if each.version != version]
        inactive.append(InactiveVersion(self.row.stable, "it was replaced", standby=True))
        self.enter(phase, inactive, cause, stable=version, canary=None)

    def enter(self, phase, inactive, cause="", **fields):
        self.row = attrs.evolve(self.row, phase=phase, cause=cause, since=self.now, inactive=tuple(inactive), **fields)

    def lock(self):
        def respond(line):
            if was_locked or not self.is_locked:
                raise DockerError("the name is already in use")
            return line

        def close():
            self.is_locked &= was_locked

        was_locked, self.is_locked = self.is_locked, True
        return FakeHelper(respond, close)


@attrs.frozen
class FakeDocker(Docker):
    engine: Engine = attrs.field(kw_only=True)

    async def _run(self, arguments, seconds, **streams):
        await trio.sleep(0.01)
        try:
            output = self.engine.run(list(arguments))
        except DockerError:
            return CompletedProcess(arguments, 1, b"", b"")
        self.engine.after_command()
        return CompletedProcess(arguments, 0, output.encode(), b"")

    async def start_helper(self, *arguments):
        return self.engine.lock() if "--network=none" in arguments else FakeHelper(self.engine.relay)
