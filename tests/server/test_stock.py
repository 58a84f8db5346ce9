"""The Debian package and docs/install/compose.md, on a server with AppArmor and ufw, before and after a reboot.

The tests run in order, and each one continues with the machine of the previous one.
"""

from __future__ import annotations

import json
import re

import pytest

from tests.support.servers.docker import follow
from tests.support.servers.machine import PACKAGE
from tests.support.system.pages import example

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

FIREWALL = "ufw allow 80/tcp; ufw allow 443/tcp; ufw --force enable"
BUSYBOX = """
mkdir -p busybox/bin; install -d -m 1777 busybox/tmp; cp /bin/busybox busybox/bin
chroot busybox /bin/busybox --list | grep -vx busybox | while read -r name; do ln -s busybox busybox/bin/$name; done
tar -C busybox -c . | docker import --change 'ENV PATH=/bin' - busybox
"""
IDENTITY = """
apiVersion: meshd.dev/v1
kind: WorkloadIdentity
metadata: {name: payments, namespace: shop}
spec: {serviceAccount: payments, nodes: [myserver], selectors: {systemdUnits: [payments.service]}}
"""
UNIT = """
[Service]
User=daemon
RuntimeDirectory=payments
ExecStart=meshd cert fetch --write /run/payments --watch
Restart=always

[Install]
WantedBy=multi-user.target
"""
# The machine has no network card, so a namespace stands for another machine. It even has a route to the containers.
OUTSIDE = """
ip netns add outside
ip link add outside type veth peer name eth0 netns outside
ip address add 192.0.2.1/24 dev outside; ip address add 2001:db8::1/64 dev outside nodad; ip link set outside up
ip -n outside address add 192.0.2.2/24 dev eth0; ip -n outside address add 2001:db8::2/64 dev eth0 nodad
ip -n outside link set eth0 up; ip -n outside route add default via 192.0.2.1
"""
OPEN_PORTS = """
for port in $(ss -Hltn | awk '{print $4}' | sed 's/.*://' | sort -un); do for address in 192.0.2.1 2001:db8::1; do
    (! ip netns exec outside timeout 20 bash -c ": </dev/tcp/$address/$port" || echo $port) &
done; done; wait
"""
INTRUDER = "while sleep 1; do timeout 5 wget -qO- http://web/ 2>&1 || echo failed; done"
CHECK = "docker exec meshd-mesh-1 meshd check"


def assert_only_the_unit_has_its_identity(machine):
    machine.until("openssl x509 -in /run/payments/certificate.pem -noout -ext subjectAltName", "ns/shop/sa/payments")
    other = "systemd-run --quiet --collect --pipe --wait --unit other --uid daemon meshd cert fetch"
    machine.until(f"! {other} 2>&1", "has no identity for this process")


def assert_the_mesh_works_and_is_closed(machine):
    for address in ("192.0.2.1", "[2001:db8::1]"):
        request = f"curl --silent --max-time 120 'http://{address}/'"
        machine.until(f"ip netns exec outside {request} --header 'Host: shop.test'", "Hello from the shop")
        machine.until(f"ip netns exec outside {request} --header 'Host: shop.localhost'", "only to clients")
    machine.until("curl --silent --max-time 120 http://127.0.0.1:8080/", "Hello from the blog")
    machine.until("docker exec shop-web-1 timeout 120 wget -qO- http://web/", "Hello from the shop")
    assert set(machine.run(OPEN_PORTS).split()) - {"443"} == {"80"}
    address = machine.run("docker inspect -f '{{.NetworkSettings.Networks.shop_default.IPAddress}}' shop-web-1").strip()
    for caller in ("", "ip netns exec outside", "docker exec intruder"):
        assert not machine.attempt(f"{caller} timeout 20 busybox wget -qO- http://{address}/").stdout
    machine.until('docker logs --since "$(uptime --since | tr " " T)" intruder', "failed")
    assert "Hello" not in machine.run("docker logs intruder")


def test_the_machine_is_a_stock_server(machine):
    machine.run(f"hostname myserver; sed -i s/server/myserver/ /etc/hostname /etc/hosts; {FIREWALL}\n{BUSYBOX}")
    engine = json.loads(machine.run("docker info --format json"))
    assert (engine["CgroupVersion"], engine["CgroupDriver"]) == ("2", "systemd")
    assert "name=apparmor" in str(engine["SecurityOptions"])
    assert "deny (incoming)" in machine.run("ufw status verbose")


def test_the_package_gives_a_unit_its_identity(machine):
    machine.run(f"apt-get install --yes ./{PACKAGE}")
    machine.run("cat >/etc/meshd/store/payments.yaml; systemctl enable --now meshd-control", IDENTITY)
    token = json.loads(machine.until("meshd token create --node myserver -o json"))
    settings = {"CONTROL": "https://127.0.0.1:15012", "CA_HASH": token["ca_hash"], "TOKEN": token["token"]}
    text = "".join(f"MESHD_AGENT_{name}={value}\n" for name, value in settings.items())
    machine.run("umask 077; cat >/etc/meshd/agent.env; systemctl enable --now meshd-agent", text)
    machine.run("cat >/etc/systemd/system/payments.service; systemctl enable --now payments", UNIT)
    assert_only_the_unit_has_its_identity(machine)


def test_meshd_finds_the_limits_of_its_unit(machine):
    settings = "User=meshd MemoryMax=100M CPUQuota=100% ProtectControlGroups=yes PrivateUsers=yes ProcSubset=pid"
    script = "from meshd.app.process.resources import *; print(default_limit(), processors())"
    unit = f"systemd-run --quiet --pipe --wait -p {' -p '.join(settings.split())}"
    assert machine.run(f"{unit} /usr/lib/meshd/current/bin/python3 -c '{script}'") == f"{90 << 20} 1\n"


def test_the_compose_page_works_behind_ufw(machine):
    follow(machine, "install/compose.md", "One mesh for all projects")
    machine.run("cat >shop/compose.override.yaml", example("install/compose.md", "enable_icc"))
    machine.run("sed -i s/shop.localhost/shop.localhost,shop.test/ shop/compose.yaml")
    machine.run("cd shop; docker compose down; docker compose up --detach")
    machine.run(f"docker run --detach --name intruder --network shop_default --init busybox sh -c '{INTRUDER}'")
    machine.run(f"docker update --restart unless-stopped shop-web-1 blog-web-1 intruder; ufw reload\n{OUTSIDE}")
    assert_the_mesh_works_and_is_closed(machine)


def test_a_reboot_needs_no_step_and_opens_nothing(machine):
    roots = "meshd ca show --pem; docker exec meshd-mesh-1 meshd ca show --pem"
    before = machine.until(roots)
    machine.control("reboot")
    assert "Status: active" in machine.run(f"ufw status\n{OUTSIDE}")
    assert_the_mesh_works_and_is_closed(machine)
    assert_only_the_unit_has_its_identity(machine)
    assert machine.until(roots) == before
    machine.until(CHECK, "2 containers captured")
    assert machine.run("systemctl list-units --failed --no-legend 'meshd-*'") == ""
    assert not re.findall(r'apparmor="DENIED".*(?:meshd|python).*', machine.run("journalctl --no-pager --output cat"))
