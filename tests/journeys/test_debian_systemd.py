"""Install, start, upgrade and remove the Debian package with the real program, under a real systemd.

systemd runs in a copy of this machine's file system, in namespaces of its own and without a network. It starts none of
the machine's units, and cannot change settings of the kernel.
"""

from __future__ import annotations

import shutil
import subprocess
import sysconfig
from importlib.metadata import distribution
from pathlib import Path

import attrs
import pytest
from packaging.requirements import Requirement

from tests.journeys.test_debian_package import reason_against
from tests.project.test_release import RELEASE, ROOT
from tests.support.system.containers import container
from tools.artefacts import deb

SYSTEMD = Path("/lib/systemd/systemd")
REASON = reason_against() or (
    ""
    if SYSTEMD.exists() and shutil.which("curl") and shutil.which("ip") and sysconfig.get_config_var("prefix") == "/usr"
    else "needs systemd, curl, ip and the Python of the system"
)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]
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
STEPS = """
cd /run/test
units="meshd-control meshd-sidecar@hello meshd-gateway"
call() { curl --silent --max-time 300 http://127.0.0.1/ || echo "curl: $?"; }
runs() { grep -qsF "/usr/lib/meshd/$2-" /proc/$(systemctl show --value --property MainPID $1)/cmdline; }

dpkg --force-unsafe-io --install first.deb >&2
echo installed: $(systemctl is-active $units)
# A loaded machine needs more time than the units allow.
mkdir /etc/systemd/system/meshd-.service.d
printf '[Service]\\nTimeoutStartSec=infinity\\n' >/etc/systemd/system/meshd-.service.d/slow.conf
systemctl daemon-reload

python3 hello.py 8080 >/dev/null 2>&1 &
install -m 644 gateway.yaml /etc/meshd/store/
echo MESHD_SIDECAR_UPSTREAM=:8080 >/etc/meshd/sidecar-hello.env
systemctl enable --now meshd-control meshd-sidecar@hello meshd-gateway.socket meshd-gateway
until call | grep Hello; do sleep 0.2; done

old=$(systemctl show --value --property MainPID meshd-sidecar@hello)
while [ ! -e upgraded ]; do call; sleep 0.1; done >responses &
calls=$!
dpkg --force-unsafe-io --install second.deb >&2
for unit in $units; do until runs $unit 0.2.0; do sleep 0.2; done; done
while [ -e /proc/$old ]; do sleep 0.2; done
touch upgraded
wait $calls
echo upgraded: $(systemctl is-active $units) $(systemctl show --value --property NRestarts $units)
sort -u responses

refused() { ! systemctl reload $1 && journalctl --sync && journalctl --unit $1 --priority err --output cat | grep -o "$2" | sort -u; }
systemctl reload $units
echo MESHD_SIDECAR_LOG_LEVEL=verbose >>/etc/meshd/sidecar-hello.env
refused meshd-sidecar@hello verbose
echo MESHD_SIDECAR_UPSTREAM=:8081 >/etc/meshd/sidecar-hello.env
refused meshd-sidecar@hello 'needs a restart'
echo MESHD_SIDECAR_UPSTREAM=:8080 >/etc/meshd/sidecar-hello.env
echo MESHD_GATEWAY_WORKERS=2 >>/etc/meshd/gateway.env
refused meshd-gateway 'MESHD_GATEWAY_WORKERS has changed'
echo 'kind: [' >/etc/meshd/store/wrong.yaml
refused meshd-control wrong.yaml
call

crashed=$(systemctl show --value --property MainPID meshd-sidecar@hello)
kill -KILL $crashed
while [ -e /proc/$crashed ]; do sleep 0.2; done
until call | grep Hello; do sleep 0.2; done

dpkg --force-unsafe-io --remove meshd >&2
echo removed: $(systemctl is-active $units meshd-gateway.socket) $(ls -d /usr/lib/meshd /var/lib/meshd/control)
dpkg --force-unsafe-io --purge meshd >&2
echo purged: $(ls -d /etc/meshd /var/lib/meshd) $(find /etc/systemd/system -type l -name 'meshd-*')
"""
JOBS = """
cd /run/test
dpkg --force-unsafe-io --install first.deb >&2
mkdir /etc/systemd/system/meshd-.service.d
printf '[Service]\\nTimeoutStartSec=infinity\\n' >/etc/systemd/system/meshd-.service.d/slow.conf
systemctl daemon-reload
sudo() { "$@"; }
last() { "$@" 2>said || { cat said >&2; return 1; }; cat said >&2; tail -n 1 said; }

# The units do not find the control plane of another user, as if it were on another machine.
install -d -o nobody /other /other/store
install -m 644 gateway.yaml /other/store/
other() { setpriv --reuid nobody --regid nogroup --clear-groups env -C /other HOME=/other meshd "$@"; }
other control --store store --listen 127.0.0.1:15112 --console off >&2 &
until [ -e /other/.local/state/meshd/control.json ]; do sleep 0.2; done
line() { other token create "$@" -o json | python3 -c 'import json; print(json.load(open(0))["command"])'; }

eval "$(line hello --upstream :8080) --timeout 2s" || echo "without its application: $?"
python3 hello.py 8080 >/dev/null 2>&1 &
last eval "$(line hello --upstream :8080)"
last eval "$(line hello --namespace team --upstream :8080)"
curl --silent --proxy http://127.0.0.1:16001 http://hello.default/
gateway=$(line istio-ingressgateway --namespace istio-system --upstream :1)
last eval "${gateway%--upstream*} --start"
curl --silent http://127.0.0.1/
echo $(systemctl is-enabled meshd-sidecar@hello meshd-sidecar@hello-team meshd-gateway)
meshd backup /root/proxies.tar.gz
systemctl disable --now meshd-sidecar@hello meshd-sidecar@hello-team meshd-gateway.socket meshd-gateway

install -m 644 gateway.yaml /etc/meshd/store/
install -d -m 750 -g meshd /etc/meshd/certs
install -m 640 -g meshd /dev/null /etc/meshd/certs/shop.key
echo 'MESHD_GATEWAY_PUBLISH="example.com=:3000 example.com/api=:4000"' >>/etc/meshd/gateway.env
systemctl enable --now meshd-control
meshd ca show --pem >before.pem
meshd backup /root/meshd-backup.tar.gz
dpkg --force-unsafe-io --purge meshd >&2
rm -rf /etc/meshd
dpkg --force-unsafe-io --install first.deb >&2
meshd restore /root/meshd-backup.tar.gz
systemctl daemon-reload
systemctl enable --now meshd-control meshd-gateway.socket meshd-gateway
meshd ca show --pem | cmp before.pem - && echo the same root
stat -c '%U %n %a' /var/lib/meshd/control/ca/key.pem
stat -c '%U:%G %n %a' /etc/meshd/certs/shop.key
meshd get gateway | grep -o public
mkdir -p site/api
echo published >site/api/index.html
python3 -m http.server --bind 127.0.0.1 --directory site 4000 >/dev/null 2>&1 &
until curl --silent --fail --header 'Host: example.com' http://127.0.0.1/api/; do sleep 0.2; done
"""
HELLO = "Hello, spiffe://cluster.local/ns/istio-system/sa/istio-ingressgateway!"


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


def boot(tmp_path: Path, steps: str, **versions: str) -> tuple[list[str], str]:
    """Run steps under systemd, with a package for each version. Return the lines of their output, and all logs."""
    files, copy = tmp_path / "files", tmp_path / "copy"
    files.mkdir()
    copy.mkdir()
    copy_program(tmp_path / "packages")
    for name, version in versions.items():
        built = deb.build(attrs.evolve(RELEASE, version=version), tmp_path / "packages", tmp_path)
        built.rename(files / f"{name}.deb")
    for name, text in (("steps", steps), ("steps.service", UNIT), ("gateway.yaml", GATEWAY)):
        (files / name).write_text(text)
    shutil.copy(ROOT / "examples/quickstart/hello.py", files)
    with container() as enter:
        command = ["unshare", "--net", *enter, "sh", "-euc", BOOT, str(copy), str(files)]
        booted = subprocess.run(command, capture_output=True, text=True, check=False)
    logs = booted.stderr + "".join(path.read_text() for name in ("errors", "journal") for path in files.glob(name))
    assert booted.returncode == 0, logs
    assert "Traceback" not in logs
    return (files / "output").read_text().splitlines(), logs


def test_the_life_of_an_installation(tmp_path: Path) -> None:
    output, logs = boot(tmp_path, STEPS, first="0.2.0rc1", second="0.2.0")
    assert output == [
        "installed: inactive inactive inactive",
        HELLO,
        "upgraded: active active active 0 0 0",
        # No request has failed during the upgrade.
        HELLO,
        # These reloads fail with an error in the journal, and the programs continue.
        *("verbose", "needs a restart", "MESHD_GATEWAY_WORKERS has changed", "wrong.yaml", HELLO),
        HELLO,
        "removed: inactive inactive inactive inactive /var/lib/meshd/control",
        "purged:",
    ], logs


def test_the_everyday_jobs(tmp_path: Path) -> None:
    output, logs = boot(tmp_path, JOBS, first="0.2.0")
    assert output == [
        "without its application: 1",
        "meshd: default/hello is in the mesh. It calls others with http_proxy=http://127.0.0.1:15001, and other machines must reach port 15006",
        "meshd: team/hello is in the mesh. It calls others with http_proxy=http://127.0.0.1:16001, and other machines must reach port 16006",
        "Hello, spiffe://cluster.local/ns/team/sa/hello!",
        "meshd: istio-system/istio-ingressgateway is in the mesh",
        HELLO,
        "enabled enabled enabled",
        "the same root",
        "meshd /var/lib/meshd/control/ca/key.pem 600",
        "root:meshd /etc/meshd/certs/shop.key 640",
        "public",
        "published",
    ], logs
