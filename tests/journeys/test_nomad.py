"""The steps of docs/install/nomad.md, and rolling updates, with a real Nomad without a network."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.system.machines import NetworkMachine
from tests.support.system.namespaces import container, make, reason_against, unmake
from tests.support.system.pages import STEP, read_page, start, stop
from tests.support.system.paths import ROOT
from tests.support.system.programs import until

NOMAD = os.environ.get("MESHD_NOMAD") or shutil.which("nomad") or ""
REASON = reason_against(rules=False) or ("" if NOMAD else "needs nomad")
PAGE = read_page("install/nomad.md")
# Nomad must not ask cloud providers or its makers for anything. The jobs reserve more than a small machine has.
AGENT = """
disable_update_check = true
log_level = "info"
client {
  cpu_total_compute = 10000
  memory_total_mb   = 10000
  options = { "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean" }
}
"""
CALLER = "spiffe://cluster.local/ns/default/sa/client!"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.skipif(bool(REASON), reason=REASON),
    pytest.mark.undisturbed(reason="Nomad owns the processes"),
]


@contextmanager
def nomad_agent(machine: NetworkMachine, settings: str = "") -> Iterator[int]:
    """Run ``nomad agent -dev``, and yield the process that has created its container. Its tasks end with it."""
    config, log = machine.home / "agent.hcl", machine.home / "log-nomad"
    config.write_text(AGENT + settings)
    with container() as enter:
        network = ("nsenter", f"--net=/run/netns/{machine.namespace.name}")
        command = shlex.join([*enter, *network, NOMAD, "agent", "-dev", f"-config={config}"])
        agent = start(command, machine.environment, machine.home, log)
        try:
            yield agent.pid
        finally:
            stop([agent])


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[NetworkMachine]:
    namespace = make()
    made = NetworkMachine(namespace, tmp_path)
    (tmp_path / "bin" / "nomad").symlink_to(NOMAD)
    # The page's places are the real machine's, and are not for tests.
    made.environment |= {"NOMAD_VAR_runtime": str(tmp_path / "run"), "NOMAD_VAR_state": str(tmp_path)}
    made.environment |= {"TMPDIR": str(tmp_path), "CHECKPOINT_DISABLE": "1"}
    try:
        yield made
    finally:
        made.stop()
        unmake(namespace)


@pytest.fixture
def mesh(machine: NetworkMachine) -> Iterator[NetworkMachine]:
    """The machine after the steps of the page."""
    text = PAGE.partition("### Settings of the jobs")[0].replace("/run/meshd", str(machine.home / "run"))
    agent, *steps = STEP.finditer(text)
    assert agent["text"] == "nomad agent -dev\n"
    with nomad_agent(machine) as pid:
        for step, following in zip(steps, [*steps[1:], None], strict=True):
            if step["kind"] == "sh background":
                # A sidecar uses the control plane of its machine only if it can see its process.
                inside = f"nsenter --target {pid} --mount --pid=/proc/{pid}/ns/pid_for_children --wd"
                machine.start(f"exec {inside} env {step['text']}")
            elif step["kind"] == "sh":
                machine.run(step["text"], following["text"] if following and following["kind"] == "text" else None)
        yield machine


def call(host: str) -> str:
    return f"curl --silent --max-time 100 --proxy http://127.0.0.1:15101 http://{host}/ || echo failed"


@contextmanager
def requests(machine: NetworkMachine, *hosts: str) -> Iterator[set[str]]:
    """Send requests during the block. Afterwards, the set has all different responses."""
    done, log, responses = machine.home / "done", machine.home / "responses", set[str]()
    loop = f"while [ ! -e done ]; do {'; '.join(map(call, hosts))}; sleep 0.05; done"
    caller = start(shlex.join(machine.namespace.command("sh", "-c", loop)), machine.environment, machine.home, log)
    try:
        yield responses
    finally:
        done.touch()
        caller.wait()
        done.unlink()
        responses.update(log.read_text().splitlines())


def deploy(machine: NetworkMachine, job: str, name: str, script: str) -> str:
    """Run a job whose application is a shell script, wait until all is quiet, and return the deployment's status."""
    (machine.home / "job.hcl").write_text(job)
    application = shlex.quote(json.dumps(["/bin/sh", "-c", script]))
    variables = f"-var registry=nomad -var meshd=$(command -v meshd) -var application={application}"
    machine.output(f"nomad job run {variables} job.hcl >&2")

    def running() -> int:
        allocations = json.loads(machine.output(f"nomad job allocs -json {name}"))
        return sum(each["ClientStatus"] in ("running", "pending") for each in allocations)

    until(lambda: running() == 2)
    return machine.output(f"nomad job deployments -json {name}")


def statuses(deployments: str) -> list[str]:
    return [each["Status"] for each in sorted(json.loads(deployments), key=lambda each: each["JobVersion"])]


def hello(greeting: str, delay: int = 0) -> str:
    """An application that begins to listen after a delay, and that SIGTERM ends at once."""
    return f"sleep {delay}; exec {sys.executable} {ROOT}/examples/quickstart/hello.py $0 {greeting}"


@pytest.mark.timeout(900)
def test_an_update_loses_no_request_and_a_broken_one_stops(mesh: NetworkMachine) -> None:
    job = (ROOT / "examples/nomad/hello.nomad.hcl").read_text()
    hosts = ("hello", "hello.service.nomad")
    with requests(mesh, *hosts) as responses:
        assert statuses(deploy(mesh, job, "hello", hello("Slow", delay=20))) == ["successful"] * 2
    assert responses == {f"Hello, {CALLER}", f"Slow, {CALLER}"}

    with requests(mesh, *hosts) as responses:
        impatient = job.replace('"5m"', '"40s"').replace('"6m"', '"45s"')
        assert statuses(deploy(mesh, impatient, "hello", "exec sleep 1000"))[2] == "failed"
    assert responses == {f"Slow, {CALLER}"}


@pytest.mark.timeout(900)
def test_a_job_with_the_sidecar_as_a_second_task(mesh: NetworkMachine) -> None:
    group, sidecar, _ = re.findall(r"```hcl\n(.*?)```", PAGE.partition("## Add a sidecar")[2], re.DOTALL)
    sidecar = sidecar.replace('"/usr/local/bin/meshd"', "var.meshd").replace('"/run/meshd"', "var.runtime")
    variables = (ROOT / "examples/nomad/hello.nomad.hcl").read_text().partition('job "hello"')[0]
    arguments = 'concat(slice(var.application, 1, 3), ["${NOMAD_PORT_http}"])'
    task = f'task "shop" {{\ndriver = "raw_exec"\nconfig {{\ncommand = "/bin/sh"\nargs = {arguments}\n}}\n}}\n'
    job = f'{variables}job "shop" {{\ngroup "shop" {{\ncount = 2\n{group}{sidecar}{task}}}\n}}\n'
    deploy(mesh, job, "shop", hello("Old"))
    mesh.run(call("shop.service.nomad"), f"Old, {CALLER}")
    with requests(mesh, "shop.service.nomad") as responses:
        assert statuses(deploy(mesh, job, "shop", hello("New", delay=10))) == ["successful"] * 2
    assert responses == {f"Old, {CALLER}", f"New, {CALLER}"}


@pytest.mark.timeout(600)
def test_the_registry_with_access_lists_and_namespaces(machine: NetworkMachine) -> None:
    job = """
    job "web" {
      namespace = "shop"
      group "web" {
        network {
          port "http" {}
        }
        service {
          provider = "nomad"
          name     = "web"
          port     = "http"
        }
        task "web" {
          driver = "raw_exec"
          config {
            command = "%s"
            args    = ["%s/examples/quickstart/hello.py", "${NOMAD_PORT_http}"]
          }
        }
      }
    }
    """
    (machine.home / "web.hcl").write_text(job % (sys.executable, ROOT))
    policy = """echo 'namespace "%s" { capabilities = ["read-job"] }' | nomad acl policy apply mesh -"""
    sources = "curl --silent http://127.0.0.1:15014/debug/sources"
    with nomad_agent(machine, "acl { enabled = true }"):
        machine.run("nomad acl bootstrap -json >root.json")
        secret = json.loads((machine.home / "root.json").read_text())["SecretID"]
        machine.environment["NOMAD_TOKEN"] = secret
        machine.run(f"nomad namespace apply shop && {policy % 'shop'} && nomad job run -detach web.hcl")
        token = json.loads(machine.output("nomad acl token create -policy mesh -json"))["SecretID"]
        (machine.home / "token").write_text(token)
        machine.run("mkdir -p mesh")
        machine.start("exec meshd control --store mesh --registry 'nomad://?token-file=token'")
        machine.start("exec meshd sidecar --service client --outbound 127.0.0.1:15101")
        machine.run(call("web.shop.service.nomad"), "Hello, somebody without a certificate!")

        machine.run(policy % "default")
        machine.run(f"{sources} | grep 'no permission to read web.shop'")
        assert machine.output(call("web.shop.service.nomad")) == "Hello, somebody without a certificate!\n"
