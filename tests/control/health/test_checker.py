"""The control plane names each failure of its own parts and of requests, and its solution; on virtual time."""

from __future__ import annotations

import errno
import shutil
from collections.abc import Callable
from types import SimpleNamespace

import pytest
import trio.testing

from meshd.control.ca.signing.upstream import VaultFault
from meshd.control.health.control_plane import VAULT_FAULTS, check_console, check_etcd_members, disk_hint
from meshd.net.address import Address
from meshd.protocol.messages.health import Line
from meshd.testing import Mesh, open_mesh
from tests.support.builders.pki import load_ca, make_crl
from tests.support.builders.resources import resource
from tests.support.fakes.disk import disk_full
from tests.support.mesh.control_client import remove_by_force, root_rotation

pytestmark = pytest.mark.slow

PAGE = "spiffe://cluster.local/ns/default/sa/page"
DENY = resource("AuthorizationPolicy", "nothing", "{}")


async def problems(mesh: Mesh, identity: str = "") -> list[Line]:
    await mesh.sleep(2)
    answer = await mesh.control.components.api_context.health.answer(identity)
    return [line for line in answer.lines if line.state != "ok"]


async def expect(mesh: Mesh, state: str, cause: str, cure: str, identity: str = "") -> None:
    found = await problems(mesh, identity)
    content = [(line.state, cause in "\n".join((line.text, *line.details)), cure in line.hint) for line in found]
    assert content == [(state, True, True)], found


async def calls(mesh: Mesh, count: int, url: str = "http://reviews:9080/") -> None:
    for _ in range(count):
        await mesh.call("page", "GET", url)
        await mesh.sleep(0.5)
    await mesh.sleep(6)


@pytest.mark.parametrize(
    ("host", "private", "warned"),
    [
        ("0.0.0.0", False, True),
        ("::", False, True),
        ("10.0.0.1", False, True),
        ("0.0.0.0", True, False),
        ("::1", False, False),
    ],
)
def test_a_console_that_is_open_to_the_network(host: str, private: bool, warned: bool) -> None:
    assert ["--private-console" in line.hint for line in check_console(Address(host, 1), private=private)] == [
        True
    ] * warned


async def test_a_service_whose_requests_fail_and_succeed_again(mesh: Mesh) -> None:
    status = [200]
    await mesh.service("reviews", lambda _request: status[0])
    await mesh.service("page")
    await mesh.service("other")
    await calls(mesh, 5)
    assert await problems(mesh) == []
    status[0] = 500
    await calls(mesh, 40)
    cause = "reviews.default.svc.cluster.local"
    await expect(mesh, "error", cause, "meshd tap --mesh")
    await expect(mesh, "error", cause, "meshd tap --since", PAGE)
    assert await problems(mesh, PAGE.replace("page", "other")) == [], "a workload sees only its own requests"
    status[0] = 200
    await calls(mesh, 40)
    assert await problems(mesh) == []


@pytest.mark.parametrize(("statuses", "states"), [([404], []), ([500, *[200] * 9], []), ([500, 200], ["warning"])])
async def test_some_failures_are_normal(mesh: Mesh, statuses: list[int], states: list[str]) -> None:
    await mesh.service("reviews", statuses * 40)
    await mesh.service("page")
    await calls(mesh, 40)
    assert [line.state for line in await problems(mesh)] == states


async def test_a_broken_version_of_a_service(mesh: Mesh) -> None:
    await mesh.service("reviews", versions={"v1": 200, "v2": 200, "v3": 200, "v4": 200, "v5": 500})
    await mesh.service("page")
    await calls(mesh, 60)
    await expect(mesh, "error", "default/reviews-v5", "meshd tap")


async def test_a_service_that_cannot_be_reached(mesh: Mesh) -> None:
    reviews = await mesh.service("reviews")
    await mesh.service("page")
    await reviews.workload.proxy.kill()
    await calls(mesh, 6)
    await expect(mesh, "error", "they did not reach an instance", "meshd why")


async def test_a_policy_that_refuses_every_caller(mesh: Mesh) -> None:
    await mesh.service("reviews")
    await mesh.service("page")
    await mesh.apply(DENY)
    await calls(mesh, 5)
    await expect(mesh, "warning", "are refused", "the policy")


async def test_the_files_of_the_ca_are_lost(mesh: Mesh) -> None:
    await mesh.service("page")
    key = mesh.control.state / "ca/key.pem"
    key.rename(mesh.directory / "key")
    await mesh.sleep(6)
    assert "restore the files" in (await problems(mesh))[0].hint
    (mesh.directory / "key").rename(key)
    await mesh.sleep(6)
    assert await problems(mesh) == []


async def test_revocation_lists(mesh: Mesh) -> None:
    await mesh.service("page")
    path, ca = mesh.control.state / "ca/ca-crl.pem", load_ca(mesh.control.state / "ca")
    path.write_text("no list")
    await mesh.sleep(6)
    await expect(mesh, "error", "ca-crl.pem", "correct the file")
    path.write_text(make_crl(ca, now=mesh.wall_clock()))
    await mesh.sleep(6)
    assert await problems(mesh) == []
    path.write_text(make_crl(ca, now=mesh.wall_clock(), next_update=mesh.wall_clock() + 20))
    await mesh.sleep(6)
    await expect(mesh, "warning", "expires soon", "a current list")
    await mesh.sleep(20)
    await expect(mesh, "warning", "overdue", "a current list")


@pytest.mark.parametrize(
    ("name", "fake", "state", "cause"),
    [
        ("tempfile.TemporaryFile", disk_full, "error", "cannot be written"),
        ("shutil.disk_usage", lambda _: SimpleNamespace(free=1), "warning", "almost full"),
    ],
)
async def test_a_full_disk(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch, name: str, fake: Callable[..., object], state: str, cause: str
) -> None:
    await mesh.service("page")
    with monkeypatch.context() as patched:
        patched.setattr(name, fake)
        await expect(mesh, state, cause, "free space")
        (line,) = await problems(mesh, PAGE)
        assert (cause in line.text, line.details) == (True, ()), "a workload gets no paths"
    assert await problems(mesh) == []


async def test_certificates_are_not_renewed_without_an_audit_log(autojump_clock: trio.testing.MockClock) -> None:
    async with open_mesh(certificate_ttl=600) as mesh:
        await mesh.service("page")
        audit, path = mesh.control.components.audit, mesh.control.state / "audit.log"
        path.unlink()
        path.symlink_to("/dev/full")
        audit.reopen()
        await mesh.sleep(500)
        own, proxies = await problems(mesh)
        assert "audit.log cannot be written: No space left" in own.details[0]
        assert (proxies.text, "page" in proxies.details[0]) == ("some proxies cannot renew their certificates", True)
        covered = (await mesh.control.components.api_context.health.answer("")).covered
        assert [each.message for each in mesh.control.findings if each.code == "MD0105"] == list(covered)
        path.unlink()
        audit.reopen()
        await mesh.sleep(40)
        assert await problems(mesh) == []


async def test_a_proxy_that_cannot_store_its_configuration(mesh: Mesh) -> None:
    page = (await mesh.service("page")).workload
    shutil.rmtree(page.proxy.status.state)
    await mesh.service("reviews")
    await mesh.sleep(12)
    await expect(mesh, "error", "cannot write their state directories", "free space")


async def keep_roots(*_: object) -> None:
    await trio.sleep(1)


async def test_a_proxy_that_keeps_a_removed_root(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    await mesh.service("page")
    await remove_by_force(mesh)
    await mesh.sleep(130)
    assert await problems(mesh) == []
    monkeypatch.setattr("meshd.agent.enrolment.Enrolment.refresh_bundle", keep_roots)
    root_rotation(mesh).prepare()
    await mesh.sleep(70)
    await expect(mesh, "error", "still use old root certificates", "update these proxies")


async def test_the_control_plane_ends_the_connections_of_a_removed_root(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch
) -> None:

    page = (await mesh.service("page")).workload
    root_rotation(mesh).prepare()
    await mesh.sleep(10)
    monkeypatch.setattr("meshd.agent.enrolment.Enrolment.refresh_bundle", keep_roots)
    root_rotation(mesh).activate()
    await mesh.sleep(6)
    root_rotation(mesh).forget(force=True)
    await mesh.sleep(150)
    assert "does not accept the certificate" in page.proxy.status.problem
    assert mesh.control.nodes == ()


async def test_a_tcp_service_without_a_ready_workload_has_a_warning(mesh: Mesh) -> None:
    checked = {"proxy.istio.io/health-checks-enabled": "true"}
    mesh.apply(
        resource("Service", "db", "{clusterIP: 10.96.0.9, selector: {app: db}, ports: [{port: 5432, name: tcp}]}"),
        resource("WorkloadEntry", "db-0", "{address: 10.0.1.1, labels: {app: db}}", annotations=checked),
    )
    await mesh.sleep(60)
    await expect(mesh, "warning", "`connect` still succeeds", "one Service")


@pytest.mark.parametrize(
    ("number", "hint"),
    [
        (errno.ENOSPC, "free space"),
        (errno.EACCES, "write access"),
        (errno.EROFS, "remount"),
        (errno.EIO, "check its disk"),
    ],
)
def test_each_failure_of_the_disk_has_its_own_hint(number: int, hint: str) -> None:
    assert hint in disk_hint(OSError(number, "failed"))


def test_the_hint_when_no_member_of_etcd_is_left() -> None:
    (some,), (every,) = check_etcd_members({"a": "down", "b": ""}), check_etcd_members({"a": "down", "b": "down"})
    assert (some.text, "before another one fails" in some.hint) == ("1 of 2 etcd members failed", True)
    assert every.hint.startswith("check etcd")


def test_each_fault_of_vault_has_a_hint() -> None:
    assert set(VAULT_FAULTS) == set(VaultFault)
