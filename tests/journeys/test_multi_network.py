"""docs/operate/multi-network.md, done to the letter: a machine that can only be reached by its gateway."""

from __future__ import annotations

import re
import shutil

import pytest

from tests.support.system.machines import MACHINE_STEP, NetworkMachine
from tests.support.system.paths import DOCS

pytestmark = pytest.mark.slow


@pytest.mark.undisturbed(reason="its programs run in shells of other network namespaces")
def test_a_service_of_another_network_is_called_by_its_gateway(machines: tuple[NetworkMachine, NetworkMachine]) -> None:
    first, second = machines
    second.namespace.run("ip", "addr", "add", "10.88.0.1/32", "dev", "lo")
    first.namespace.run("ip", "route", "add", "unreachable", "10.88.0.0/24")
    text = (DOCS / "operate" / "multi-network.md").read_text(encoding="utf-8")
    steps = list(MACHINE_STEP.finditer(text))
    pin = ""
    for index, step in enumerate(steps):
        machine = second if "second" in (step["machine"], step["place"]) else first
        command = step["text"]
        if step["file"]:
            (machine.home / step["file"]).write_text(command)
        elif step["background"]:
            machine.start(f"exec {command.replace('sha256:HASH', pin)}")
        elif "token create" in command:
            first.run(f"set -e; ({command.strip()}) 2> told")
            found = re.search(r"sha256:\w{64}", (first.home / "told").read_text())
            assert found is not None
            pin = found[0]
            for token in first.home.glob("*.token"):
                shutil.copy(token, second.home)
        elif step["machine"]:
            last = index + 2 == len(steps)
            machine.run(command, steps[index + 1]["text"] if last else None)
    assert pin
