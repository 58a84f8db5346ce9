"""Run the steps of docs/install/join-machines.md and the first ones of docs/install/systemd.md, then break the network.

Each machine is a network namespace whose /etc/meshd is below its home directory. The test starts the command of each
unit in examples/systemd in place of systemd; test_debian_systemd.py runs the units under the real one.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil

import pytest

from meshd.cli.join.units import plan_sidecar
from meshd.net.address import Address
from tests.support.system.machines import MACHINE_STEP, NetworkMachine
from tests.support.system.namespaces import reason_against
from tests.support.system.pages import example, read_page, split_commands
from tests.support.system.paths import ROOT
from tests.support.system.programs import logged_warnings, until

CALL = "curl --silent --max-time 10 --proxy http://127.0.0.1:15001 http://reviews/"
GREETING = "Greetings, spiffe://cluster.local/ns/default/sa/shop!"
CALL_BACK = "curl --silent --max-time 100 --proxy http://127.0.0.1:15001 http://shop/"
HELLO = "Hello, spiffe://cluster.local/ns/default/sa/reviews!"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.undisturbed(reason="its programs run in shells of other network namespaces"),
]


def follow(machine: NetworkMachine, commands: str) -> None:
    """Run the commands of a block. What ``meshd token create`` prints is then in the files ``token`` and ``told``."""
    (machine.home / "etc/meshd/store").mkdir(parents=True, exist_ok=True)
    for command in split_commands(commands.replace("sudo ", "").replace("/etc/", "etc/")):
        if command.startswith("systemctl enable --now "):
            start_unit(machine, command.split()[-1])
        elif command.startswith("meshd join") and "--upstream" in command:
            # These machines have no systemd. test_debian_systemd.py runs the whole line.
            join, _, upstream = command.partition(" --upstream ")
            machine.run(join)
            unit = plan_sidecar("default", "reviews", Address.parse(upstream), {}, lambda _port: False)
            (machine.home / f"etc/meshd/sidecar-{unit.instance}.env").write_text(unit.settings)
            start_unit(machine, unit.name)
        else:
            machine.run(f"{command} > token 2> told" if "token create" in command else command)


def start_unit(machine: NetworkMachine, unit: str) -> None:
    name, at, instance = unit.partition("@")
    text = (ROOT / f"examples/systemd/{name}{at}.service").read_text().replace("%i", instance).replace("/etc/", "etc/")
    [command] = re.findall(r"^ExecStart=/usr/local/bin/(.*)", text, re.MULTILINE)
    variables = re.findall(r"^Environment=(MESHD_SIDECAR_.*)", text, re.MULTILINE)
    for file in re.findall(r"^EnvironmentFile=(etc/.*)", text, re.MULTILINE):
        variables += (machine.home / file).read_text().splitlines()
    machine.start(f"exec env {shlex.join(variables)} {command}")
    if unit == "meshd-control":
        machine.run("test -e run/control.json")


def play(first: NetworkMachine, second: NetworkMachine) -> None:
    """Run the steps of the page, with the command that the first machine prints for the second one."""
    (first.home / "etc/meshd/store").mkdir(parents=True)
    shutil.copy(ROOT / "examples/quickstart/strict.yaml", first.home / "etc/meshd/store")
    first.start("exec python examples/quickstart/hello.py 8080")
    second.start("exec python examples/quickstart/hello.py 8080 Greetings")
    text = read_page("install/join-machines.md").replace("10.0.0.", "10.77.0.")
    steps = list(MACHINE_STEP.finditer(text))
    assert [step["machine"] for step in steps] == ["first", "second", "first"]
    begin, join, call = (step["text"] for step in steps)
    follow(first, begin)
    follow(second, with_token(first, join))
    follow(first, call)
    first.run(CALL, GREETING)


def with_token(first: NetworkMachine, commands: str) -> str:
    printed = re.search(r"(sudo )?meshd join .*", (first.home / "told").read_text())
    assert printed is not None
    line = re.sub(r"sha256:\w{64}", "sha256:HASH", printed[0])
    assert f"{line}\n" in commands, "the page has what is printed"
    return commands.replace(line, printed[0].replace("TOKEN", (first.home / "token").read_text().strip()))


def registered(first: NetworkMachine) -> set[str]:
    rows = json.loads(first.output("meshd proxy-status -o json"))
    return {row["name"].partition(".")[0] for row in rows if not row.get("silent_since")}


def answers(machine: NetworkMachine, many: int) -> list[str]:
    return machine.output(f"for i in $(seq {many}); do {CALL}; done").splitlines()


def test_the_page_works(machines: tuple[NetworkMachine, NetworkMachine]) -> None:
    first, second = machines
    play(first, second)
    # The other direction: a service beside the control plane has registered from loopback.
    second.run(CALL_BACK, HELLO)


def test_one_machine_with_systemd(machines: tuple[NetworkMachine, NetworkMachine]) -> None:
    machine, _ = machines
    machine.start("exec python examples/quickstart/hello.py 8080")
    text = read_page("install/systemd.md")
    [commands] = re.findall(r"^```sh\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    follow(machine, commands)
    machine.run(CALL, HELLO)
    assert {line["state"] for line in json.loads(machine.output("meshd check -o json"))} == {"ok"}
    assert [line for log in machine.home.glob("log-*") for line in logged_warnings(log.read_text())] == []


@pytest.mark.long
@pytest.mark.skipif(bool(reason_against()), reason=reason_against())
def test_the_mesh_survives_its_network(machines: tuple[NetworkMachine, NetworkMachine]) -> None:
    first, second = machines
    play(first, second)
    assert registered(first) == {"shop", "reviews"}

    # One packet in ten is lost, each way.
    lossy = ("-m", "statistic", "--mode", "random", "--probability", "0.1", "-j", "DROP")
    for machine in machines:
        machine.namespace.run("iptables", "-A", "INPUT", "-i", "mesh0", *lossy)
    assert answers(first, 40) == [GREETING] * 40

    # The cable is out: the second machine leaves by its lease, and is back as soon as it is heard.
    second.namespace.run("iptables", "-I", "INPUT", "-i", "mesh0", "-j", "DROP")
    until(lambda: registered(first) == {"shop"})
    assert answers(first, 1) != [GREETING]
    second.namespace.run("iptables", "-F", "INPUT")
    first.namespace.run("iptables", "-F", "INPUT")
    until(lambda: answers(first, 1) == [GREETING])


@pytest.mark.long
def test_a_machine_gets_a_new_address(machines: tuple[NetworkMachine, NetworkMachine]) -> None:
    first, second = machines
    play(first, second)
    second.run(CALL_BACK, HELLO)

    second.namespace.run("ip", "addr", "del", "10.77.0.2/24", "dev", "mesh0")
    second.namespace.run("ip", "addr", "add", "10.77.0.3/24", "dev", "mesh0")
    first.run("meshd proxy-status -o json | grep 10.77.0.3:")
    first.run(CALL, GREETING)
    # The sidecar's open connection to `shop` has the old address. The first request must not wait for it forever.
    assert second.namespace.run(*CALL_BACK.split()).startswith("Hello")


def test_a_good_and_a_bad_release(machines):
    first, second = machines
    play(first, second)
    # A busy machine delays one process more than another.
    quick = "steps: [50], stepDuration: 2s, maxErrorIncrease: 30, maxLatencyFactor: 1000"
    (first.home / "rollout.yaml").write_text(
        example("traffic/canary.md", "kind: Rollout").replace("service: shop", quick).replace("shop", "reviews")
    )
    first.run(
        "meshd apply -f rollout.yaml >/dev/null && meshd rollout status reviews",
        "reviews: the version without a label is stable",
    )
    first.start(f"for i in $(seq 6000); do {CALL} >/dev/null; sleep 0.05; done")

    def release(version, port, application):
        second.start(f"exec python {application}")
        ports = f"--upstream :{port} --inbound :{port + 1000} --outbound 127.0.0.1:{port + 2000}"
        second.start(
            f"exec meshd sidecar --service reviews --version {version} {ports} --admin off --health off --stats off"
        )
        return first.output(f"meshd rollout status reviews --wait --version {version} --timeout 100s 2>&1; echo $?")

    text = release("v2", 8082, "examples/quickstart/hello.py 8082 Welcome")
    assert "v2 was promoted" in text
    assert text.endswith("\n0\n"), text
    # It responds to every request with 501.
    broken = "from http.server import *; HTTPServer(('127.0.0.1', 8083), BaseHTTPRequestHandler).serve_forever()"
    text = release("v3", 8083, f'-c "{broken}"')
    assert "v3 was rolled back to v2" in text
    assert text.endswith("\n1\n"), text
    first.run(f"for i in $(seq 10); do {CALL} | cut -d , -f 1; done | uniq", "Welcome")
    first.run("meshd backup mesh.tar.gz >/dev/null && tar -tf mesh.tar.gz | grep -c rollouts/.*json", "1")
