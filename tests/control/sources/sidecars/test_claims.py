"""A published host stays with its project, whatever restarts."""

from __future__ import annotations

from random import Random

import attrs
import pytest

from meshd.config.model.mesh import Mesh
from meshd.control.sources.sidecars import claims
from meshd.control.sources.sidecars.claim_files import ClaimFiles
from meshd.control.sources.sidecars.claims import HANDOVER_DELAY
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.control.sources.sidecars.workloads import documents
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.protocol.messages.docker import ContainerService
from tests.support.builders.workloads import container


class Server:
    """A control plane, with one machine for each project."""

    def __init__(self, directory):
        self.directory, self.now, self.services = directory, 1.0, {}
        self.host = "a.test"
        self.restart()

    def restart(self):
        self.sites, self.removed = PublishedSites(lambda *_: True), frozenset()
        self.files = ClaimFiles(self.directory, lambda: self.now, lambda _: None, lambda _: None)
        self.files.on_valid = lambda valid: setattr(self.sites, "claims", valid)
        self.files.on_removed = lambda removed: setattr(self, "removed", removed)

    def run(self, steps):
        """Returns the receiver of the requests for the host after the last step."""
        for step in steps.split(","):
            self.now += 1
            match step.split():
                case ["restart"]:
                    self.restart()
                case ["wait"]:
                    self.now += HANDOVER_DELAY
                case ["forget"]:
                    self.sites.is_remembered = lambda _: False
                case action, name:
                    self._change(action, name)
            self.files.load()
            running = (each for each in self.services.values() if each.is_running)
            entries = self.sites.entries(
                attrs.evolve(container(each.name, *each.sites), namespace=each.namespace) for each in running
            )
        for entry in entries[1:]:
            (rule,) = entry.document.resource.http
            return rule.route[0].destination.host.partition(".svc")[0] if rule.route else rule.directResponse.status
        return None

    def _change(self, action, name):
        service, project = name.split(".")
        self.services[name] = ContainerService(project, service, (self.host,) * (action != "unlabel"), action != "stop")
        if action == "down":
            del self.services[name]
        reported = [each for each in self.services.values() if each.namespace == project]
        if (changed := self.files.changed_claims(project, reported)) is not None:
            self.files.save(project, changed)
        self.files.load()
        assert self.files.changed_claims(project, reported) is None, "an idle machine writes nothing"


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path / "sites")


@pytest.mark.parametrize(
    ("steps", "receiver"),
    [
        ("up web.copy, stop web.shop, wait", "web.shop"),
        ("up web.copy, stop web.shop, restart", 503),
        ("up web.copy, down web.shop, up web.shop, wait", "web.shop"),
        ("up web.copy, down web.shop, wait, up web.shop", "web.copy"),
        ("up web.copy, down web.shop, forget", "web.copy"),
        ("up web.copy, unlabel web.shop", "web.copy"),
        ("stop web.shop, up web.new, up web.shop, restart", "web.new"),
        ("stop web.shop, up web.new, up web.third", "web.new"),
        ("stop web.shop, up web.new, up web.copy, down web.new, wait, up web.shop", "web.copy"),
        ("stop web.shop, up web.new, up web.copy, unlabel web.new", "web.copy"),
        ("up web.copy, stop web.shop, up web.new, up web.shop", "web.shop"),
        ("up web.copy, stop web.copy, up web.new, stop web.new, stop web.shop, up web.copy, up web.shop", "web.shop"),
        ("up web.copy, stop app.shop, unlabel web.shop, wait, up app.shop", "app.shop"),
        ("up web.copy, stop web.shop, up web.new, down web.copy, wait, up web.shop", "web.shop"),
        ("stop app.shop, up web.copy, unlabel web.shop, up app.shop", "app.shop"),
        ("stop app.shop, up web.copy, up app.copy, unlabel web.copy, unlabel web.shop, up app.shop", "app.shop"),
        ("up app.shop, stop app.shop, up web.copy, down web.shop, wait, up app.shop", "app.shop"),
        ("up web.copy, down web.shop, wait, stop web.copy, up web.new, up web.copy", "web.new"),
        ("up app.shop, restart", "web.shop"),
        ("up web.copy, up app.shop, down web.shop", "app.shop"),
        ("up web.copy, up app.shop, down web.shop, wait, restart", "app.shop"),
        ("unlabel web.shop", None),
        ("down web.shop, wait", None),
    ],
)
def test_who_gets_a_host(server, steps, receiver):
    assert server.run(f"up web.shop, {steps}") == receiver


@pytest.mark.parametrize("host", ["shop.example.com", "*.example.com"])
@pytest.mark.parametrize(
    ("steps", "receiver"),
    [
        ("stop web.shop, up web.staging, wait, restart", 503),
        ("stop web.shop, wait, up web.staging, up web.third, up web.shop", "web.shop"),
        ("down web.shop, up web.staging, up web.shop, wait", "web.shop"),
        ("stop web.shop, up web.staging, down web.shop, wait", "web.staging"),
        ("down web.shop, wait, up web.staging, up web.shop", "web.staging"),
        ("stop web.shop, up web.staging, forget", "web.staging"),
    ],
)
def test_a_public_host_stays_with_its_stopped_project(server, host, steps, receiver):
    server.host = f"http://{host}"
    assert server.run(f"up web.shop, {steps}") == receiver
    hints = [line.hint for line in server.sites.check() if "stopped project" in line.text]
    assert ["meshd forget" in hint for hint in hints] == [True] * (receiver == 503)


def test_a_project_that_is_removed_in_the_same_report_keeps_its_public_host():
    shop, new = (ContainerService(each, "web", ("example.com",), is_running=True) for each in ("shop", "new"))
    after = claims.updated_claims(claims.updated_claims((), [shop], (), 1.0), [new], (), 2.0)
    assert {each.namespace for each in claims.valid_claims(after, 2.0)} == {"shop", "new"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_no_order_of_restarts_gives_a_copy_the_visitors(server, seed):
    server.run("up web.shop, up web.a, up web.z")
    steps = [f"{action} web.{project}" for action in ("up", "stop") for project in ("shop", "a", "z")]
    for step in Random(seed).choices([*steps, "restart", "wait", "down web.shop, up web.shop"], k=30):
        assert server.run(step) in ({"web.shop"} if server.services["web.shop"].is_running else {"web.shop", 503})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_a_waiting_project_gets_no_host_when_other_services_go(server, seed):
    server.run("up web.shop, stop app.shop")
    names = ("web.shop", "web.a", "web.b", "web.z")
    random = Random(seed)
    for _ in range(40):
        action, name = random.choice(("up", "up", "stop", "down", "unlabel")), random.choice(names)
        is_served = any(each.is_running and each.sites for each in server.services.values())
        if action != "up" or is_served or name == "web.shop":
            assert server.run(f"{action} {name}, {random.choice(('wait', 'restart'))}") in {"web.shop", 503}


def test_one_report_can_stop_the_owner_and_start_its_successor():
    shop, new = (ContainerService(each, "web", ("a.test",), is_running=True) for each in ("shop", "new"))
    before = claims.updated_claims((), [shop], (), 1.0)
    after = claims.updated_claims(before, [new, attrs.evolve(shop, is_running=False)], (), 2.0)
    assert [each.namespace for each in claims.valid_claims(after, 2.0)] == ["new"]


def test_only_a_service_without_containers_counts_as_removed(server, monkeypatch):
    monkeypatch.setattr(claims, "MAX_REMOVED_SERVICES", 1)
    server.run("unlabel a.shop, unlabel b.shop, up c.shop, down a.shop, down b.shop, stop c.shop, wait, restart")
    assert server.removed == {"b.shop.svc.cluster.local"}
    server.run("up b.shop")
    assert not server.removed


def test_a_removed_service_stays_closed_without_a_warning(tmp_path):
    memory = ServiceMemory(tmp_path / "services.json")
    memory.learn(Mesh.of(memory.complete(documents([container("a"), container("b")]))))
    memory.removed = frozenset({"a.default.svc.cluster.local"})
    assert [each.name for each in memory.complete(())] == ["a", "b"]
    assert [each.resource for each in memory.findings] == ["Service default/b"]
    assert memory.forget("a", "default")


def claim_of(project, since, **times):
    return claims.Claim(project, "web", *claims.parse_sites(["a.test"]), since, since, **times)


def test_a_host_is_handed_over_only_if_all_earlier_projects_were_stopped():
    found = claim_of("old", 1, stopped_at=3), claim_of("shop", 2), claim_of("new", 4)
    assert claims.valid_claims(found, 5) == found


@pytest.mark.parametrize(("is_stopped_first", "removed_at"), [(False, 2), (True, 4)])
def test_later_reports_keep_the_times_of_a_stop_and_a_removal(is_stopped_first, removed_at):
    stopped = [ContainerService("shop", "web", ("a.test",), is_running=False)] * is_stopped_first
    found = [claim_of("shop", 1)]
    for now, reported in enumerate([stopped, stopped, [], []], 2):
        found = claims.updated_claims(found, reported, (), now)
    assert [(each.stopped_at, each.removed_at) for each in found if each.site] == [(2, removed_at)]


def test_a_project_that_has_never_run_claims_no_host():
    created = ContainerService("shop", "web", ("a.test",), is_running=False)
    assert not any(each.site for each in claims.updated_claims((), [created], (), 1))


@pytest.mark.parametrize("before", [(), (claim_of("shop", 1),)])
def test_the_only_project_of_a_host_waits_for_nobody(before):
    shop = ContainerService("shop", "web", ("a.test",), is_running=True)
    assert not any(each.in_use_since for each in claims.updated_claims(before, [shop], (), 2))
