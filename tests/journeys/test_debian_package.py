"""Install, upgrade, remove and purge the Debian package, as docs/install/packages.md describes it.

dpkg runs in a copy of this machine's file system, in namespaces of its own. A script replaces ``systemctl``: it lists
running units, and records the other commands. The program is a small one, because .ci/run installs the real one.
"""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest

from tests.support.system.debian import (
    RELEASE,
    packages,  # noqa: F401
    reason_against_dpkg,
)
from tests.support.system.programs import run_command
from tools.artefacts import deb

COPY = """
mount -t tmpfs tmpfs "$0"
mkdir "$0/upper" "$0/work" "$0/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$0/upper,workdir=$0/work" "$0/root"
mount -t proc proc "$0/root/proc"
mount --rbind /dev "$0/root/dev"
mount -t tmpfs tmpfs "$0/root/run"
mkdir -p "$0/root/run/systemd/system" "$0/root/run/packages"
mount --bind "$1" "$0/root/run/packages"
exec chroot "$0/root" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root sh -eu /run/packages/steps
"""
SYSTEMCTL = """#!/bin/sh
case "$*" in
*list-units*control*) echo "meshd-control.service loaded active running" ;;
*list-units*agent*) echo "meshd-agent.service loaded active running" ;;
*list-units*sidecar*) echo "meshd-sidecar@reviews.service loaded active running" ;;
*list-units*gateway*) echo "meshd-gateway.service loaded active running" ;;
*list-units*) ;;
*) echo "systemctl $*" ;;
esac
"""
STEPS = """
rm -f /usr/sbin/policy-rc.d
# This is a copy of the machine, on which meshd may have run.
rm -rf /var/lib/meshd /var/lib/meshd-agent
install -m 755 /run/packages/systemctl "$(readlink -f /usr/bin/systemctl)"
install() { echo "= $1"; dpkg --force-unsafe-io --install /run/packages/$1.deb 2>/dev/null | grep ^systemctl || true; }

install first
meshd
stat --format "%U %n" /etc/meshd/store
echo MESHD_CONTROL_LOG_LEVEL=debug >/etc/meshd/control.env
mkdir /var/lib/meshd /var/lib/meshd-agent
mount -t tmpfs tmpfs /var/lib/meshd
touch /var/lib/meshd/key
"$(readlink -f /usr/lib/meshd/current)/bin/python3" -c "import time; time.sleep(600)" &

install second
ls /usr/lib/meshd
kill $!
wait $! || true
install second
ls /usr/lib/meshd
cat /etc/meshd/control.env

echo = remove
dpkg --force-unsafe-io --remove meshd | grep ^systemctl
ls -d /usr/lib/meshd /usr/bin/meshd /etc/meshd/control.env /var/lib/meshd 2>/dev/null || true
echo = purge
dpkg --force-unsafe-io --purge meshd | grep ^systemctl
ls -d /etc/meshd /var/lib/meshd /var/lib/meshd/key /var/lib/meshd-agent 2>/dev/null || true
dpkg-query --show meshd 2>/dev/null || true
id --name --user meshd
"""
REPLACED = """\
systemctl daemon-reload
systemctl restart meshd-control.service
systemctl restart meshd-agent.service --no-block
systemctl reload meshd-sidecar@reviews.service
systemctl reload meshd-gateway.service
systemctl restart meshd-gateway.service
"""


@pytest.mark.slow
@pytest.mark.skipif(bool(reason_against_dpkg()), reason=reason_against_dpkg())
@pytest.mark.undisturbed(reason="it ends with the removal of meshd")
def test_the_life_of_an_installation(packages: Path, tmp_path: Path) -> None:  # noqa: F811
    debs, copy = tmp_path / "debs", tmp_path / "copy"
    debs.mkdir()
    copy.mkdir()
    for name, version in (("first", "0.2.0rc1"), ("second", "0.2.0")):
        built = deb.build(attrs.evolve(RELEASE, version=version), packages, tmp_path)
        built.rename(debs / f"{name}.deb")
    (debs / "systemctl").write_text(SYSTEMCTL)
    (debs / "steps").write_text(STEPS)
    command = ["unshare", "--mount", "--pid", "--fork", "--propagation", "private", "sh", "-euc", COPY, copy, debs]
    done = run_command(command)
    assert done.returncode == 0, done.stdout + done.stderr
    _, first, upgrade, again, remove, purge = done.stdout.split("= ")
    old, new = (f"{version}-{RELEASE.commit[:12]}" for version in ("0.2.0rc1", "0.2.0"))
    # The first installation starts nothing.
    assert first == "first\nsystemctl daemon-reload\nhello\nmeshd /etc/meshd/store\n"
    # A process of the old release was still running, so its files stay.
    assert upgrade == f"second\n{REPLACED}{new}\n{old}\ncurrent\nprogram\n"
    assert again == f"second\n{REPLACED}{new}\ncurrent\nprogram\nMESHD_CONTROL_LOG_LEVEL=debug\n"
    stopped = "systemctl stop meshd-gateway.socket meshd-*\nsystemctl daemon-reload\n"
    assert remove == f"remove\n{stopped}/etc/meshd/control.env\n/var/lib/meshd\n"
    # The file system of the keys stays, and is empty. The user stays, because other files of this user could exist.
    assert purge == "purge\nsystemctl daemon-reload\n/var/lib/meshd\nmeshd\n"
