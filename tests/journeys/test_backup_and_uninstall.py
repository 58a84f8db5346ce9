"""Run the commands of docs/install/backup.md and docs/install/uninstall.md.

``tests/interop/test_releases.py`` runs the upgrade and the rollback.

Each command runs as it stands in the page, with two changes. The directories /etc, /var, /usr and /root are below a
temporary directory, and the test starts and stops the units in place of systemd.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.system.machines import UnitMachine, unit_machine
from tests.support.system.pages import install_commands, needs_curl, run

pytestmark = [pytest.mark.slow, needs_curl]


@pytest.fixture
def machine(environ: dict[str, str], tmp_path: Path) -> Iterator[UnitMachine]:
    with unit_machine(environ, tmp_path) as machine:
        yield machine


def request(machine: UnitMachine) -> None:
    """Ratings sends a request to reviews."""
    run(
        "curl --silent --fail --output /dev/null --proxy http://127.0.0.1:$OUTBOUND http://reviews/\n",
        None,
        machine.environment,
        machine.root,
    )


@pytest.mark.undisturbed(reason="it is a restore itself, and ends without a mesh")
def test_backup_restore_and_removal(machine: UnitMachine) -> None:
    control = machine.root / "var/lib/meshd/control"
    request(machine)
    root = (control / "ca/root.pem").read_bytes()
    (machine.root / "etc/meshd/store/kept.yaml").write_text(
        "{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: kept}, spec: {host: reviews}}\n"
    )

    backup, _in_kubernetes = install_commands("backup.md", "Make a backup")
    machine.follow(backup)
    archive = machine.root / "root/meshd-backup.tar.gz"
    assert archive.stat().st_mode & 0o777 == 0o600

    machine.systemctl("stop", "meshd-control")
    shutil.rmtree(control)
    (machine.root / "etc/meshd/store/kept.yaml").unlink()
    restore, _in_kubernetes = install_commands("backup.md", "Restore the control plane")
    machine.follow(restore)
    assert (control / "ca/root.pem").read_bytes() == root
    run("meshd get dr kept\n", None, machine.environment, machine.root)
    request(machine)

    [service] = install_commands("uninstall.md", "Remove one service")
    machine.follow(service)
    # As `systemctl enable` and `systemctl edit` leave them.
    units = machine.root / "etc/systemd/system"
    (units / "meshd-sidecar@.service.d").mkdir()
    (units / "multi-user.target.wants").mkdir()
    (units / "multi-user.target.wants/meshd-control.service").symlink_to(units / "meshd-control.service")
    stop, files = install_commands("uninstall.md", "Delete the programs and files")
    machine.follow(stop)
    assert machine.running.keys() == {"application"}
    machine.follow(files)
    left = [
        path
        for path in machine.root.rglob("*meshd*")
        if path.relative_to(machine.root).parts[0] in {"etc", "var", "usr"}
    ]
    assert left == []
