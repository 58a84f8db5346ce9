"""Small Debian packages, and a real systemd that installs them in a copy of this machine's file system."""

from __future__ import annotations

import os
import shutil
import subprocess
import sysconfig
from importlib.metadata import distribution
from pathlib import Path

import attrs
import pytest
from packaging.requirements import Requirement

from tests.support.system.namespaces import container
from tests.support.system.paths import ROOT
from tests.support.system.programs import run_command
from tools.artefacts import deb
from tools.artefacts.source import Release

RELEASE = Release(ROOT, "0.2.0rc1", "0123456789abcdef" * 2 + "01234567", 1_700_000_000)


@pytest.fixture
def packages(tmp_path: Path) -> Path:
    """A small program and one library, in place of meshd."""
    for name, about in (
        ("meshd_service_mesh", "License-Expression: Apache-2.0\nRequires-Dist: shop>=1\nRequires-Dist: absent\n"),
        ("shop", "License: MIT\n"),
    ):
        folder = tmp_path / "packages" / f"{name}-1.0.dist-info"
        folder.mkdir(parents=True)
        (folder / "METADATA").write_text(f"Metadata-Version: 2.4\nName: {name}\nVersion: 1.0\n{about}")
    (tmp_path / "packages/meshd/cli").mkdir(parents=True)
    (tmp_path / "packages/meshd/cli/main.py").write_text("def main(): print('hello')\n")
    return tmp_path / "packages"


def reason_against_dpkg() -> str:
    """Why this machine cannot run the test, "" if it can."""
    if os.geteuid() != 0:
        return "needs root"
    missing = [name for name in ("dpkg", "systemd-sysusers", "systemctl", "unshare") if shutil.which(name) is None]
    if missing:
        return f"needs {', '.join(missing)} (Debian)"
    tried = subprocess.run(["unshare", "--mount", "--pid", "--fork", "true"], capture_output=True, check=False)
    return "needs namespaces" if tried.returncode else ""


SYSTEMD = Path("/lib/systemd/systemd")
REASON_AGAINST_SYSTEMD = reason_against_dpkg() or (
    ""
    if SYSTEMD.exists() and shutil.which("curl") and shutil.which("ip") and sysconfig.get_config_var("prefix") == "/usr"
    else "needs systemd, curl, ip and the Python of the system"
)

BOOT = """
ip link set lo up
mount -t tmpfs tmpfs "$0"
mkdir "$0/upper" "$0/work" "$0/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$0/upper,workdir=$0/work" "$0/root"
cd "$0/root"
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount --rbind /sys/fs/cgroup sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do cp -a /dev/$device dev/; done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t tmpfs -o mode=755 tmpfs run
mkdir run/test run/old
mount --bind "$1" run/test
rm -rf etc/systemd/system/* usr/lib/systemd/system/*.wants usr/lib/systemd/system-generators etc/fstab
rm -f usr/sbin/policy-rc.d
cp run/test/steps.service etc/systemd/system/
# In a chroot, units could not have user namespaces.
pivot_root . run/old
umount --lazy /run/old
exec setpriv --bounding-set=-sys_time,-sys_module,-sys_boot,-sys_rawio,-syslog,-wake_alarm,-audit_control \\
    env -i container=test /lib/systemd/systemd --unit=steps.service
"""
UNIT = """
[Unit]
Wants=systemd-journald.service
After=systemd-journald.service
SuccessAction=exit-force
FailureAction=exit-force

[Service]
Type=oneshot
ExecStart=/bin/sh -eu /run/test/steps
ExecStopPost=/bin/sh -c 'journalctl --no-pager >/run/test/journal'
StandardOutput=file:/run/test/output
StandardError=file:/run/test/errors
"""
GATEWAY = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: public}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: public}
spec: {hosts: ["*"], gateways: [public], http: [{route: [{destination: {host: hello, port: {number: 80}}}]}]}
"""


def copy_program(target: Path) -> None:
    """Copy meshd and the libraries that it needs from the environment of the tests."""
    shutil.copytree(ROOT / "meshd", target / "meshd", ignore=shutil.ignore_patterns("__pycache__"))
    names, copied = ["meshd-service-mesh"], set()
    for name in names:
        found = distribution(name)
        if found.name in copied:
            continue
        copied.add(found.name)
        required = map(Requirement, found.requires or ())
        names += (each.name for each in required if each.marker is None or each.marker.evaluate({"extra": ""}))
        for file in found.files or ():
            if file.parts[0] != ".." and file.suffix not in (".pyc", ".pth"):
                (target / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(str(file.locate()), target / file)


def boot(tmp_path: Path, steps: str, **versions: str | Path) -> tuple[list[str], str]:
    """Run steps under systemd, with a package for each version or file. Return the lines of their output, and all logs."""
    files, copy = tmp_path / "files", tmp_path / "copy"
    files.mkdir()
    copy.mkdir()
    copy_program(tmp_path / "packages")
    for name, version in versions.items():
        if isinstance(version, Path):
            shutil.copy(version, files / f"{name}.deb")
            continue
        built = deb.build(attrs.evolve(RELEASE, version=version), tmp_path / "packages", tmp_path)
        built.rename(files / f"{name}.deb")
    for name, text in (("steps", steps), ("steps.service", UNIT), ("gateway.yaml", GATEWAY)):
        (files / name).write_text(text)
    shutil.copy(ROOT / "examples/quickstart/hello.py", files)
    with container() as enter:
        command = ["unshare", "--net", *enter, "sh", "-euc", BOOT, str(copy), str(files)]
        booted = run_command(command)
    logs = booted.stderr + "".join(path.read_text() for name in ("errors", "journal") for path in files.glob(name))
    assert booted.returncode == 0, logs
    assert "Traceback" not in logs
    return (files / "output").read_text().splitlines(), logs
