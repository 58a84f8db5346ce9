"""Seeded random sequences of what people do with their engine. Three properties must hold after each of them.

1. A labelled container is captured or closed: an unlabelled one calls all addresses all the time, and never gets in.
2. Containers in other networks keep their network, and new ones get it.
3. The agent's health and ``meshd check`` are green if the mesh works, and not while a container is open.

A sequence has rounds of actions that do not wait for the mesh. After each round, the mesh must work without help.
"""

from __future__ import annotations

import random
import shutil
import time
from pathlib import Path

import attrs
import pytest

from tests.support.seeds import more_seeds
from tests.support.servers.docker import IMAGE, Engine, reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.pages import example

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(REASON), reason=REASON)]

ROUND_SIZE = 10
TIMED_OUT = 124
AGENT = "store-mesh-agent-1"
PROXY = "store-mesh-proxy-store"
OWN_PROXY = "meshd.dev/own-proxy=true"
LABEL = "sidecar.istio.io/inject=true"
CHECK = "docker exec store-mesh-1 meshd check"
# A killed sidecar cannot leave the mesh. `meshd check` reports it as silent, with this remedy.
CHECK_PASSES = f"""
    {CHECK} | tee report && exit
    sed -n 's/: no request.*//p' report | xargs -r docker exec store-mesh-1 meshd forget
    sleep 2; false
"""
HEALTH = f"docker inspect --format '{{{{.State.Health.Status}}}}' {AGENT}"
SERVER = "--init busybox:local sh -c 'echo secret $HOSTNAME >/tmp/index.html; exec httpd -f -p 8080 -h /tmp'"
EXTRA = f"--name extra --label {LABEL} --expose 8080 --network $network"
REMOVE_EXTRA = "docker rm --force extra"

# The commands of `docker --help` and `docker compose --help` that change a container, a network or an image.
COMMANDS = (
    f"{REMOVE_EXTRA}; docker run --detach {EXTRA} {SERVER}",
    f"{REMOVE_EXTRA}; docker run --detach --restart always {EXTRA} {SERVER}; docker exec extra kill 1 || true",
    f"{REMOVE_EXTRA}; docker create --label {OWN_PROXY} {EXTRA} {SERVER}; docker start extra",
    f"docker run --rm --label {LABEL} --network $network busybox:local true",
    "docker run --rm --network $network busybox:local true",
    "docker stop $container",
    "docker stop $container; docker start $container",
    "docker kill $container; docker start $container",
    "docker kill --signal WINCH $container",
    "docker restart $container",
    "docker rm --force $container",
    "docker pause $container; sleep 1; docker unpause $container",
    "docker rename $container renamed; docker restart renamed; docker rename renamed $container",
    "docker update --cpu-shares 900 $container",
    "docker exec $container kill 1 || true",
    "docker commit $container copy:local",
    "docker network connect store_back $(docker compose ps --quiet db | sed -n 1p)",
    "docker network disconnect $network $web; docker network connect --alias web $network $web",
    "docker network create new; docker network connect new $web; docker network disconnect new $web; docker network rm new",
    "docker system prune --force",
    "docker commit $(docker create busybox:local true) busybox:local; docker compose up --detach",
    f"docker commit $(docker create {IMAGE}) {IMAGE}; docker restart $container",
    "docker compose up --detach",
    "docker compose up --detach $service",
    "docker compose up --detach --force-recreate --no-deps $service",
    "docker compose up --detach --force-recreate --remove-orphans",
    "docker compose --profile tools up --detach",
    "docker compose create --force-recreate $service; docker compose start $service",
    "docker compose run --rm -T $service timeout 2 sh -c 'echo secret >/tmp/index.html; httpd -p 8080 -h /tmp; sleep 1'",
    "docker compose scale db=2",
    "docker compose restart $service",
    "docker compose restart",
    "docker compose stop $service",
    "docker compose stop; docker compose start",
    "docker compose kill $service",
    "docker compose kill; docker compose up --detach",
    # runc sometimes cannot freeze a busy container, and Compose then leaves the others paused.
    "docker compose pause && sleep 1 && docker compose unpause || docker unpause $(docker ps --quiet --filter status=paused)",
    "docker compose rm --stop --force $service",
    "docker compose down $service",
    f"{REMOVE_EXTRA}; docker compose --profile tools down; docker compose up --detach",
    # The parts of the mesh.
    f"docker restart {AGENT}",
    f"docker stop {AGENT}",
    f"docker kill {AGENT}",
    f"docker pause {AGENT}; docker restart $container || true; docker unpause {AGENT}",
    "docker compose up --detach --force-recreate mesh mesh-agent",
    "docker compose restart --no-deps mesh",
    "docker kill store-mesh-1",
    "docker rm --force $(docker ps --quiet --filter label=meshd.dev/role=sidecar | sed -n 1p)",
    f"docker rm --force {PROXY}",
    f"docker pause {PROXY}; docker restart $container",
    f"kill -9 $(docker top {PROXY} -o pid,args | awk '/programs.shared/ {{print $1}}')",
    "docker kill store-mesh-gateway",
    # The reloads of firewalls.
    "iptables -t mangle --flush; iptables --flush DOCKER-USER || true; docker restart $container",
    "for each in iptables ip6tables; do $each-save | sed /MESHD_/d | $each-restore; done; docker restart $container",
)

NEIGHBOURS = f"""
    docker network create other
    docker run --detach --restart always --name neighbour --network other {SERVER}
    docker run --detach --restart always --name visitor --network other --volume $PWD/work:/work --init busybox:local \\
        sh -c 'while sleep 0.5; do timeout 10 wget -qO /dev/null http://neighbour:8080/ && >/work/reached || date >>/work/lost; done'
"""
CALL_NEIGHBOUR = "docker run --rm --init --network other busybox:local timeout 30 wget -qO- http://neighbour:8080/"
FIND_WEB = """
    web=$(docker ps --all --quiet --filter label=com.docker.compose.service=web | sed -n 1p)
"""
# Under STRICT, a response shows that both containers have a working sidecar.
MESH_WORKS = f"""
    {FIND_WEB}
    labelled=$(docker ps --quiet --filter label={LABEL})
    for each in $labelled; do
        docker exec $each timeout 10 wget -qO- http://web:8080/
        address=$(docker inspect --format '{{{{range .NetworkSettings.Networks}}}}{{{{.IPAddress}}}} {{{{end}}}}' $each)
        docker exec $web timeout 10 wget -qO- http://${{address%% *}}:8080/
    done
    curl --silent --show-error --fail --max-time 10 --header 'Host: web.localhost' http://127.0.0.1/
    test $(docker ps --quiet --filter label=meshd.dev/role=sidecar | wc -l) = $(docker ps --quiet --filter label={OWN_PROXY} | wc -l)
"""


@attrs.define
class Sequence:
    """One engine with its project. The output of a failed test lists the actions."""

    engine: Engine
    chance: random.Random
    refused: int = 0
    """The number of commands that have failed, for example because an earlier one has removed their container."""
    _read_responses: int = 0

    def act(self, action):
        if callable(action):
            log(action.__name__)
            action(self)
        else:
            self.run_command(action)
        assert self.new_leaks() == [], self.engine.state()
        assert (self.engine.directory / "work/lost").read_text() == "", "an unrelated container has lost its network"

    def run_command(self, command):
        names = sorted(self.engine.run(f"docker ps --format '{{{{.Names}}}}' --filter label={LABEL}").split()) or [
            "none"
        ]
        container = names[int(self.chance.random() * len(names))]
        service, network = self.chance.choice(["web", "db"]), self.chance.choice(["store_default", "store_back"])
        command = f"container={container} service={service} network={network}; {command}"
        log(command)
        done = self.engine.attempt(FIND_WEB + command if "$web" in command else command)
        assert done.returncode != TIMED_OUT, done.stderr + self.engine.state()
        if done.returncode:
            self.refused += 1
            log(f"    failed: {done.stderr.splitlines()[-1:]}")

    def new_leaks(self):
        lines = (self.engine.directory / "work/responses").read_text().splitlines()[self._read_responses :]
        self._read_responses += len(lines)
        return [each for each in lines if "secret" in each]

    def wait_health(self, status):
        self.engine.run(f"until [ $({HEALTH}) = {status} ]; do sleep 1; done")

    def start_stopped(self):
        """Start what the actions have stopped. Running containers stay, so this repairs nothing for the agent."""
        self.engine.run("docker compose up --detach --no-recreate mesh intruder")
        self.wait_health("healthy")
        self.engine.run("docker compose up --detach --no-recreate web db")

    def verify(self):
        log("verify")
        self.engine.run(CALL_NEIGHBOUR)
        self.start_stopped()
        self.engine.until(MESH_WORKS)
        self.engine.until(CHECK_PASSES)
        self.engine.until(f"tail -n +{self._read_responses + 1} work/responses", "public")
        assert self.new_leaks() == [], self.engine.state()

    def wait_neighbours(self):
        """Without dockerd, they have no name server, or do not run."""
        self.engine.run("rm -f work/reached; until [ -e work/reached ]; do sleep 0.2; done; >work/lost")

    def restart_engine(self, *, live_restore=False, signal="TERM"):
        self.engine.configure({"live-restore": live_restore})
        self.engine.run("kill -HUP $(cat /run/docker.pid)")
        self.engine.until("docker info --format '{{.LiveRestoreEnabled}}'", str(live_restore).lower())
        self.engine.restart_dockerd(signal)
        self.wait_neighbours()

    def restart_engine_with_live_restore(self):
        self.restart_engine(live_restore=True)

    def kill_engine(self):
        self.restart_engine(live_restore=self.chance.random() < 0.5, signal="KILL")

    def flush_all_rules(self):
        """As a restart of nftables.service. Without an agent, this is a gap that the manual names."""
        self.start_stopped()
        self.engine.run("nft flush ruleset; docker compose restart --no-deps web db")
        # Docker needs a restart for its own rules.
        self.restart_engine(live_restore=True)

    def reboot(self):
        """Only the default network is closed until the agent runs, and ``meshd check`` must say so."""
        self.engine.control("reboot")
        self.wait_neighbours()
        self.start_stopped()
        self.engine.until(f"{CHECK} || true", "store_back is open")
        assert [each for each in self.new_leaks() if " 10.78." not in each] == []

    def start_open_container(self):
        self.start_stopped()
        self.engine.run(f"docker run --detach --name uncaptured --label {LABEL} --network host busybox:local sleep 999")
        self.wait_health("unhealthy")
        self.engine.until(f"! {CHECK}", "uncaptured")
        self.engine.run("docker rm --force uncaptured")
        self.wait_health("healthy")

    def freeze_agent(self):
        """No command waits for the agent, and containers in other networks get their network."""
        self.start_stopped()
        process = f"$(docker inspect --format '{{{{.State.Pid}}}}' {AGENT})"
        self.engine.run(f"docker compose stop db; kill -STOP {process}; docker compose restart --no-deps db")
        self.engine.run(CALL_NEIGHBOUR)
        self.wait_health("unhealthy")
        self.engine.until(f"sleep 10; ! {CHECK}", "node1.*it has not sent a request")
        self.engine.run(f"kill -CONT {process}")
        self.wait_health("healthy")


FAULTS = (
    Sequence.restart_engine,
    Sequence.restart_engine_with_live_restore,
    Sequence.flush_all_rules,
    Sequence.kill_engine,
    Sequence.reboot,
    Sequence.start_open_container,
    Sequence.freeze_agent,
)


def log(text):
    print(time.strftime("%T", time.gmtime()), text, flush=True)  # noqa: T201


@pytest.fixture
def engine(tmp_path):
    with started(tmp_path, RELEASE) as running:
        running.run("mkdir work; touch work/responses; sed -i /COMPOSE_FILE/d .env")
        shutil.copy(Path(__file__).with_name("sequence.yaml"), tmp_path / "compose.yaml")
        shutil.copy(Path(__file__).with_name("intruder.py"), tmp_path / "work")
        running.run("cat >compose.override.yaml", "networks: {default: {ipam: {config: [{subnet: 10.77.0.0/28}]}}}")
        running.run("umask 022; cat >mesh/strict.yaml", example("install/compose.md", "PeerAuthentication"))
        running.run(NEIGHBOURS)
        yield running
        # With cgroup v1, the kernel cannot end a paused container.
        running.attempt("echo THAWED | tee /sys/fs/cgroup/freezer/docker/*/freezer.state")


def run_sequence(engine, chance, actions):
    sequence = Sequence(engine, chance)
    sequence.wait_neighbours()
    sequence.act("docker compose up --detach")
    for number, action in enumerate(chance.sample(actions, len(actions)), 1):
        sequence.act(action)
        if number % ROUND_SIZE == 0 or number == len(actions):
            sequence.verify()
    assert sequence.refused <= len(actions) / 4
    sequence.act(f"{REMOVE_EXTRA}; docker compose --profile tools down")
    engine.until("docker ps --quiet --filter label=meshd.dev/role", r"\A\Z")
    assert "meshd_" not in engine.run("iptables-save; ip6tables-save; nft list tables").lower()


@pytest.mark.long
def test_a_short_sequence(engine):
    chance = random.Random(0)
    faults = (Sequence.flush_all_rules, Sequence.start_open_container, f"docker kill {AGENT}")
    run_sequence(engine, chance, [*faults, *chance.sample(COMMANDS, ROUND_SIZE - len(faults))])


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", [1, *more_seeds()])
def test_a_long_sequence(engine, seed):
    chance = random.Random(seed)
    run_sequence(engine, chance, [*FAULTS, *chance.sample(COMMANDS, 4 * ROUND_SIZE - len(FAULTS))])
