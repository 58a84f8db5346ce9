"""Install, start, upgrade and remove the Debian package with the real program, under a real systemd.

systemd runs in a copy of this machine's file system, in namespaces of its own and without a network. It starts none of
the machine's units, and cannot change settings of the kernel.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from meshd import __version__
from tests.support.servers.node import RELEASE
from tests.support.system import canary_scenario, store_scenario
from tests.support.system.debian import REASON_AGAINST_SYSTEMD, boot
from tests.support.system.releases import LAST_COMMIT, LAST_VERSION, built
from tools.artefacts.architectures import NATIVE

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(bool(REASON_AGAINST_SYSTEMD), reason=REASON_AGAINST_SYSTEMD),
    pytest.mark.undisturbed(reason="systemd owns the processes, and the steps restart them"),
]
UPGRADE = """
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
meshd ca show --pem >root.pem
# dpkg would ask about this file if the package had changed it, too.
echo MESHD_CONTROL_LOG_LEVEL=info >>/etc/meshd/control.env

old=$(systemctl show --value --property MainPID meshd-sidecar@hello)
while [ ! -e upgraded ]; do call; sleep 0.1; done >responses &
calls=$!
dpkg --force-unsafe-io --install second.deb >&2
for unit in $units; do until runs $unit $NEW; do sleep 0.2; done; done
while [ -e /proc/$old ]; do sleep 0.2; done
touch upgraded
wait $calls
echo upgraded: $(systemctl is-active $units) $(systemctl show --value --property NRestarts $units)
sort -u responses
"""
LIFE = """
refused() { ! systemctl reload $1 && journalctl --sync && journalctl --unit $1 --priority err --output cat | grep -o "$2" | sort -u; }
systemctl reload $units
meshd completion bash -- describe hel | grep ^hello >&2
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
ROLLBACK = """
meshd ca show --pem | cmp root.pem - && echo the same root
until [ $(meshd proxy-status -o json | grep -c '"release": "'$NEW) = 2 ]; do sleep 0.2; done
meshd check >&2

# An upgrade does not restart the gateway with a setting that it has never had.
echo MESHD_GATEWAY_WORKERS=two >>/etc/meshd/gateway.env
dpkg --force-unsafe-io --install second.deb 2>&1 | grep "meshd-gateway.service still runs the old version" >&2
call | grep Hello >&2

echo MESHD_GATEWAY_WORKERS=2 >>/etc/meshd/gateway.env
systemctl restart meshd-gateway
dpkg --force-unsafe-io --install first.deb >&2
for unit in $units; do until runs $unit $OLD; do sleep 0.2; done; done
until call | grep Hello; do sleep 0.2; done

# A program that continues after the upgrade starts its children from its own release.
printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
dpkg --force-unsafe-io --install second.deb >&2
workers() { pgrep --parent $(systemctl show --value --property MainPID meshd-gateway) --full "meshd/$OLD-.*worker"; }
killed=$(workers)
kill -KILL $killed
for each in $killed; do while [ -e /proc/$each ]; do sleep 0.2; done; done
until [ $(workers | wc -l) = 2 ]; do sleep 0.2; done
until call | grep Hello; do sleep 0.2; done
"""
CANARY = """
cd /run/test
units="meshd-control meshd-sidecar@v1 meshd-sidecar@v2 meshd-sidecar@v3 meshd-gateway"
export MESHD=meshd APPLY='cat >/etc/meshd/store/rollout.yaml' NAMESPACE=default URL=http://127.0.0.1/
switch() {
    dpkg --force-unsafe-io --install $1 >&2
    while pgrep --full "/usr/lib/meshd/$2-" >/dev/null; do sleep 1; done
    until [ $(meshd proxy-status -o json | grep -c '"release": "'$3) = 4 ]; do sleep 1; done
    python3 canary.py check
    meshd check >&2
}

dpkg --force-unsafe-io --install first.deb >&2
mkdir /etc/systemd/system/meshd-.service.d
printf '[Service]\\nTimeoutStartSec=infinity\\n' >/etc/systemd/system/meshd-.service.d/slow.conf
systemctl daemon-reload
sed s/hello/reviews/ gateway.yaml >/etc/meshd/store/gateway.yaml
for n in 1 2 3; do
    python3 hello.py 808$n v$n >/dev/null 2>&1 &
    printf 'MESHD_SIDECAR_%s\\n' SERVICE=reviews VERSION=v$n UPSTREAM=:808$n PORT_OFFSET=${n}000 >/etc/meshd/sidecar-v$n.env
done
systemctl enable --now meshd-gateway.socket $units

python3 canary.py begin
python3 canary.py load &
switch second.deb $OLD $NEW
switch first.deb $NEW $OLD
python3 canary.py finish
echo $(systemctl show --value --property NRestarts $units)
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
REPLACE = """
cd /run/test
STORE=store
arrives() { until [ "$(policies)" = "$1" ]; do sleep 1; done; }
dpkg --force-unsafe-io --install first.deb >&2
mkdir /etc/systemd/system/meshd-.service.d
printf '[Service]\\nTimeoutStartSec=infinity\\n' >/etc/systemd/system/meshd-.service.d/slow.conf
systemctl daemon-reload
release 1.yaml a b
git init -q -b main /etc/meshd
git -C /etc/meshd pull -q $PWD/origin
systemctl start meshd-control
arrives "p-a p-b"

# Git deletes the emptied directory, and creates it again.
release 2.yaml a b c
git -C /etc/meshd pull -q --ff-only $PWD/origin
arrives "p-a p-b p-c"

# Each start makes the store a mount point again.
systemctl restart meshd-control
release 3.yaml a c
rm -r /etc/meshd/store; cp -r origin/store /etc/meshd/
arrives "p-a p-c"

systemctl restart meshd-control
release 4.yaml a
cp -r origin/store /etc/meshd/new; mv /etc/meshd/store /etc/meshd/old; mv /etc/meshd/new /etc/meshd/store
arrives p-a
meshd analyze >&2
journalctl --sync
journalctl --unit meshd-control | grep 'a policy was removed' | grep -o '/p-.'
"""
USERS = """
cd /run/test
dpkg --force-unsafe-io --install first.deb >&2
mkdir /etc/systemd/system/meshd-.service.d
printf '[Service]\\nTimeoutStartSec=infinity\\n' >/etc/systemd/system/meshd-.service.d/slow.conf
systemctl daemon-reload
echo MESHD_SIDECAR_PORT_OFFSET=1000 >/etc/meshd/sidecar-hello.env
systemctl start meshd-control meshd-sidecar@hello meshd-gateway
useradd anna
statuses() {
    for page in 15014/debug/nodes 15000/listeners 16000/listeners 16090/stats/prometheus; do
        setpriv --reuid $1 curl --silent --output /dev/null --write-out '%{http_code} ' http://127.0.0.1:$page
    done | xargs echo $1
}
for user in root meshd anna; do statuses $user; done
# The application has its own user, and calls before it listens.
cat >/usr/local/bin/call <<'END'
#!/bin/sh
curl --silent --proxy http://127.0.0.1:16001 http://127.0.0.1:15014/ready | grep -o -e '--outbound-user .*' || echo served
END
chmod 755 /usr/local/bin/call
for unit in hello other; do
    printf '[Service]\\nType=oneshot\\nUser=anna\\nExecStart=/usr/local/bin/call\\nStandardOutput=file:/run/%s\\n' $unit \\
        >/etc/systemd/system/$unit.service
    systemctl start $unit
    echo $unit: $(cat /run/$unit)
done
usermod -aG meshd anna
statuses anna
echo member: $(setpriv --reuid anna call)
"""
HELLO = "Hello, spiffe://cluster.local/ns/istio-system/sa/istio-ingressgateway!"


def test_the_life_of_an_installation(tmp_path: Path) -> None:
    output, logs = boot(tmp_path, "NEW=1.0.0" + UPGRADE + LIFE, first="1.0.0rc1", second="1.0.0")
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


def boot_with_last_release(tmp_path: Path, steps: str) -> tuple[list[str], str]:
    (package,) = built(LAST_COMMIT, "deb").glob("*.deb")
    # Only the package of a release has compiled modules.
    (new,) = RELEASE.glob(f"meshd_*_{NATIVE}.deb") if RELEASE else (__version__,)
    return boot(tmp_path, f"OLD={LAST_VERSION} NEW={__version__}\n{steps}", first=package, second=new)


def test_an_upgrade_from_the_last_release_and_back(tmp_path: Path) -> None:
    output, logs = boot_with_last_release(tmp_path, UPGRADE + ROLLBACK)
    assert output[1:] == [HELLO, "upgraded: active active active 0 0 0", HELLO, "the same root", HELLO, HELLO], logs


def test_a_canary_release_continues_through_an_upgrade_and_a_rollback(tmp_path: Path) -> None:
    save = f"cat >/run/test/canary.py <<'END'\n{Path(canary_scenario.__file__).read_text()}END"
    output, logs = boot_with_last_release(tmp_path, save + CANARY)
    assert output == ["0 0 0 0 0"], logs


def test_the_units_trust_only_root_and_their_own_user_and_group(tmp_path: Path) -> None:
    output, logs = boot(tmp_path, USERS, first=__version__)
    expected = ["root 200 200 200 200", "meshd 200 200 200 200", "anna 401 403 403 200"]
    expected += ["hello: served", "other: --outbound-user anna", "anna 200 200 200 200", "member: served"]
    assert output == expected, logs


def test_the_everyday_jobs(tmp_path: Path) -> None:
    output, logs = boot(tmp_path, JOBS, first=__version__)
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


def test_a_replaced_store_is_read_and_loses_no_policy(tmp_path: Path) -> None:
    output, logs = boot(tmp_path, store_scenario.FUNCTIONS + REPLACE, first=__version__)
    assert output == ["/p-b", "/p-c"], logs
