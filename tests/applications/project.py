"""A Compose project of a scenario, which records what its applications report."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from contextlib import contextmanager
from pathlib import Path

import attrs
import yaml

from tests.support.servers.docker import Engine
from tests.support.system.pages import example

PROJECTS = Path(__file__).with_name("projects")
IMAGE = "applications:local"
COMPOSE = "docker compose --project-name app --file app/compose.yaml"
ADDRESS = re.compile(r"\b\d+\.\d+\.\d+\.\d+\b")
ADD_VISITOR = """
ip netns add visitor
ip link add visitor0 type veth peer name eth0 netns visitor
ip address add 198.51.100.1/24 dev visitor0
ip link set visitor0 up
ip -n visitor address add 198.51.100.7/24 dev eth0
ip -n visitor link set eth0 up
"""
"""The visitor is another machine, which reaches the published ports at 198.51.100.1."""


def container(instance):
    """The container of an instance such as ``db-2``. The name of a service stands for its first instance."""
    return f"app-{instance}" if re.search(r"-\d+$", instance) else f"app-{instance}-1"


def _command_in(instance, command):
    place = "ip netns exec visitor" if instance == "visitor" else f"docker exec {container(instance)}"
    return f"{place} timeout 60 bash -o pipefail -c {shlex.quote(command)} 2>&1"


@attrs.frozen
class Project:
    engine: Engine
    reports: dict[str, str] = attrs.field(factory=dict)

    def docker(self, command, *instances):
        self.engine.run(f"docker {command} {' '.join(map(container, instances))}")

    def run(self, instance, command):
        """The output of a command that must succeed."""
        return self.engine.run(_command_in(instance, command)).strip()

    def start(self, instance, command):
        """Run a command in the background."""
        self.engine.run(f"docker exec --detach {container(instance)} bash -c {shlex.quote(command)}")

    def wait(self, instance, command, pattern=""):
        """Wait for a state that the applications reach by themselves."""
        return self.engine.until(_command_in(instance, command), pattern).strip()

    def report(self, title, instance, command, pattern):
        """Record the result of one attempt. ``pattern`` ensures that both runs do not fail in the same way."""
        done = self.engine.attempt(_command_in(instance, command))
        names = self._names_by_address()
        output = ADDRESS.sub(lambda found: names.get(found[0], found[0]), done.stdout.strip())
        lines = "\n".join(sorted(output.splitlines()))
        assert re.search(pattern, lines), f"{title}: no {pattern!r} in {lines!r}\n{self.engine.state()}"
        self.reports[title] = f"exit code {done.returncode}: {lines}"

    def cut_network(self, instance):
        """Drop all packets of a container, as after the loss of its machine."""
        self._drop_packets(instance, "--insert")

    def restore_network(self, instance):
        self._drop_packets(instance, "--delete")

    def _drop_packets(self, instance, action):
        enter = f"nsenter --net --target $(docker inspect --format '{{{{.State.Pid}}}}' {container(instance)})"
        for chain in ("PREROUTING --in-interface", "POSTROUTING --out-interface"):
            self.engine.run(f"{enter} iptables --table mangle {action} {chain} eth0 --jump DROP")

    def _names_by_address(self):
        # Containers get other addresses in each run.
        (network,) = json.loads(self.engine.run("docker network inspect app_default"))
        return {each["IPv4Address"].split("/")[0]: f"<{each['Name']}>" for each in network["Containers"].values()}


@contextmanager
def started_project(engine, name, *, with_mesh):
    """``projects/NAME.yaml``. The mesh is added as in the manual, and requires mutual TLS unless a port is published."""
    directory = engine.directory / "app"
    shutil.copytree(PROJECTS, directory)
    compose = yaml.safe_load((PROJECTS / f"{name}.yaml").read_text())
    for service in compose["services"].values():
        service.update(image=IMAGE, init=True, entrypoint=["bash", "-ec"], volumes=[".:/project:ro"])
        service["command"] = [service.get("command", "exec sleep infinity").replace("$", "$$")]
        if with_mesh:
            service.update(labels={"sidecar.istio.io/inject": "true"}, depends_on=["mesh-ready"])
    if with_mesh:
        compose["include"] = [{"path": "../deploy/compose.yaml", "project_directory": "."}]
    (directory / "compose.yaml").write_text(yaml.safe_dump(compose))
    (directory / "mesh").mkdir()
    if not any("ports" in service for service in compose["services"].values()):
        (directory / "mesh/strict.yaml").write_text(example("install/compose.md", "PeerAuthentication"))
    try:
        engine.run(f"chmod -R a+rX app; {COMPOSE} up --detach")
        yield Project(engine)
    except AssertionError as error:
        error.add_note(f"with_mesh={with_mesh}\n{engine.attempt(f'{COMPOSE} logs --tail=15 2>&1').stdout}")
        raise
    finally:
        engine.attempt(f"{COMPOSE} down --volumes --timeout 5")
        shutil.rmtree(directory)
