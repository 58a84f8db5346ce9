"""The Debian package's ``meshd-docker.service``, with Docker's own units under a real systemd."""

from __future__ import annotations

import pytest

from meshd import __version__
from tests.support.servers.docker import commands_of, reason_against
from tests.support.servers.node import ARCHIVE, RELEASE
from tests.support.system.debian import REASON_AGAINST_SYSTEMD, boot
from tests.support.system.pages import example
from tests.support.system.releases import LAST_COMMIT, built

REASON = reason_against(RELEASE) or REASON_AGAINST_SYSTEMD
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]
PREPARATION = """
cd /run/test
sudo() { "$@"; }
# Docker may change only the settings of this network, and cannot keep its images on an overlay.
mkdir /run/proc
mount -t proc proc /run/proc
mount --bind /run/proc/sys/net /proc/sys/net
mkdir -p /var/lib/docker /etc/systemd/system/meshd-.service.d
mount -t tmpfs tmpfs /var/lib/docker
printf '[Service]\\nTimeoutStartSec=infinity\\n' >/etc/systemd/system/meshd-.service.d/slow.conf
dpkg --force-unsafe-io --install first.deb >&2
systemctl daemon-reload
systemctl start docker
docker load --input IMAGE >&2
mkdir -p shop/bin shop/www
cp /bin/busybox shop/bin/
echo shop >shop/www/index.html
tar -C shop -c . | docker import --change 'CMD ["/bin/busybox", "httpd", "-f", "-h", "/www"]' - example/shop >&2
"""
START = """
fetch="example/shop busybox wget -qO-"
call() { docker run --rm --label sidecar.istio.io/inject=true $fetch http://shop.default/; }
until meshd status | grep -q 'shop.* HEALTHY'; do sleep 0.3; done
echo 'POLICY' >/etc/meshd/store/strict.yaml
call
address=$(docker inspect --format '{{.NetworkSettings.Networks.bridge.IPAddress}}' shop)
while docker run --rm $fetch http://$address/ >&2; do sleep 0.3; done
"""
RESTART = """
meshd check | grep -c fanotify || true

# As at a boot, the agent starts before the engine.
docker kill shop >&2
systemctl stop docker.socket docker meshd-docker
systemctl start docker
docker start shop >&2
until meshd status | grep -q 'shop.* HEALTHY'; do sleep 0.3; done
call
echo $(systemctl is-active meshd-docker) $(systemctl show --value --property NRestarts meshd-docker)

docker rm --force shop >&2
systemctl stop meshd-docker
iptables-save | grep -c MESHD || true
"""
UPGRADE = """
docker run --detach --name site --label sidecar.istio.io/inject=true --label meshd.dev/host=site.localhost example/shop >&2
visit() { until curl --silent --fail http://site.localhost/; do sleep 0.3; done; }
gateway() { docker ps --filter label=meshd.dev/role=gateway --format '{{.Image}}'; }
visit

# The administrator has forgotten the new image.
dpkg --force-unsafe-io --install second.deb >&2
until meshd check | grep -o 'does not have the image .*: load it' >said; do sleep 0.3; done
sort -u said
visit
docker exec site busybox wget -qO- http://shop.default/

docker load --input IMAGE >&2
until gateway | grep -F :VERSION; do sleep 0.3; done
visit
call
docker run --rm $fetch http://$address/ || echo refused
"""


def start(image):
    """The steps of the manual, and STRICT."""
    manual = commands_of("install/compose.md", "meshd-docker").replace("sudo meshd check", "")
    policy = example("install/compose.md", "PeerAuthentication")
    return f"{PREPARATION.replace('IMAGE', str(image.resolve()))}{{\n{manual}\n}} >&2{START.replace('POLICY', policy)}"


def test_the_agent_of_the_package_serves_all_containers(tmp_path):
    output, logs = boot(tmp_path, start(RELEASE / ARCHIVE) + RESTART, first=__version__)
    assert output == ["shop", "0", "shop", "active 0", "0"], logs


def test_containers_continue_while_an_upgraded_agent_waits_for_its_image(tmp_path):
    (package,), (image,) = built(LAST_COMMIT, "deb").glob("*.deb"), built(LAST_COMMIT, "image").glob("*.tar")
    steps = start(image) + UPGRADE.replace("IMAGE", str((RELEASE / ARCHIVE).resolve())).replace("VERSION", __version__)
    (new,) = RELEASE.glob(f"meshd_*_{package.name.rpartition('_')[2]}")
    output, logs = boot(tmp_path, steps, first=package, second=new)
    problem = f"does not have the image meshd:{__version__}: load it"
    assert output == ["shop", "shop", problem, "shop", "shop", f"meshd:{__version__}", "shop", "shop", "refused"], logs
