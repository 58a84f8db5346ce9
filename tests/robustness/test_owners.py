"""The guarantee Contained: one exception in each kind of task and timer, while a bystander sends requests.

A first round of traffic finds the kinds, so new ones are tested without a change here.
"""

from contextlib import suppress

import pytest
import trio

from meshd.agent.node_svids import NodeKeys
from meshd.app.control.pipeline import ConfigPipeline
from meshd.errors import BUG, MeshdError, first_error
from meshd.net.owners import OWN_PROBLEMS, name_of
from meshd.net.timers import Timers
from meshd.testing import echo, respond, run_mesh
from tests.robustness.failed_parts.mesh import open_failing_mesh
from tests.support.fakes.bugs import PARENTS, Injected, all_tasks, fail, failing_once, kind_of

pytestmark = pytest.mark.slow

CONFIGURATION = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: shared}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shared}
spec:
  hosts: [shop.test]
  gateways: [shared]
  http:
  - {match: [{uri: {prefix: /bystander}}], route: [{destination: {host: bystander}}]}
  - {match: [{uri: {prefix: /outside}}], route: [{destination: {host: outside.test}}]}
  - route: [{destination: {host: victim}}]
    mirror: {host: victim}
    timeout: 9s
    retries: {attempts: 1, perTryTimeout: 5s}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: victim}
spec:
  host: victim
  trafficPolicy: {connectionPool: {http: {maxRequestsPerConnection: 1, h2UpgradePolicy: UPGRADE}}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: outside}
spec: {hosts: [outside.test], resolution: DNS, ports: [{number: 80, name: http, protocol: HTTP}]}
"""
POLICY = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: newest}
spec: {selector: {matchLabels: {app: bystander}}, action: DENY, rules: [{to: [{operation: {paths: [%s]}}]}]}
"""
BODY = bytes(range(256)) * 1024


class Injector(trio.abc.Instrument):
    """Raises in the next task or timer of the wanted kind."""

    def __init__(self, monkeypatch):
        self.kinds, self.spared = set(), set()
        self.wanted, self.bugs = None, []
        original = Timers.at

        def fire(timers, timer, task):
            if timer._callback is not None and self.is_wanted(f"timer {name_of(timer._callback)}", task):
                timer._callback = failing_once(timer._callback)
                # The timer enters the heap, as one that is due has done.
                timers.pending()
                task.context.run(timer.fire)

        def at(timers, *arguments):
            timer = original(timers, *arguments)
            trio.lowlevel.current_trio_token().run_sync_soon(fire, timers, timer, trio.lowlevel.current_task())
            return timer

        monkeypatch.setattr(Timers, "at", at)

    def is_wanted(self, kind, task):
        problems = task.context.get(OWN_PROBLEMS)
        if problems is None or task in self.spared:
            return False
        self.kinds.add(kind)
        if kind != self.wanted:
            return False
        self.wanted, self.bugs = None, []
        # This also keeps the bug from failing the mesh.
        problems.on_bug[0] = self.bugs.append
        return True

    def after_task_step(self, task):
        # Trio delivers KeyboardInterrupt to a waiting task in the same way.
        if task._abort_func is not None and self.is_wanted(kind_of(task), task):
            task._attempt_abort(fail)

    def arm(self, kind, jobs):
        self.wanted, self.spared = kind, set(all_tasks()) - set(jobs)
        for task in filter(set(jobs).__contains__, all_tasks()):
            self.after_task_step(task)


async def send_victims(gateway, client):
    for protocol in ("http", "h2"):
        with suppress(MeshdError):
            answer = await gateway.call("POST", "http://shop.test/", body=BODY, protocol=protocol)
            assert answer.status != 200 or answer.body == BODY
    await gateway.call("GET", "http://shop.test/outside")
    with suppress(MeshdError), trio.fail_after(30):
        connection = await client.connect("database:5432")
        try:
            await connection.send(b"query")
            assert await connection.receive() == b"query", "a clean end without the data"
        finally:
            connection.close()


def test_an_exception_ends_only_its_owner(monkeypatch, expected_bugs):
    injector, tested = Injector(monkeypatch), set()

    async def story(mesh):
        async def call_bystander(path="/bystander", status=200):
            (await gateway.call("GET", f"http://shop.test{path}")).expect(status=status)

        trio.lowlevel.add_instrument(injector)
        mesh.service("bystander", respond(delay=1))
        mesh.service("database", echo(), protocol="tcp", port=5432)
        victim = mesh.service("victim", echo(), binds=["database:5432"])
        gateway = mesh.gateway()
        await mesh.apply(CONFIGURATION)
        jobs = all_tasks()
        for _ in range(2):
            injector.kinds.clear()
            injector.arm(None, jobs)
            await send_victims(gateway, victim.workload)
        for number, kind in enumerate(sorted(injector.kinds - PARENTS)):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(call_bystander)
                await trio.sleep(0.1)
                injector.arm(kind, jobs)
                await send_victims(gateway, victim.workload)
            if injector.wanted is not None:
                # Such a task did not run in this round.
                injector.wanted = None
                continue
            await call_bystander()
            mesh.put(POLICY % f"/bystander/{number}", "policy.yaml")
            await trio.sleep(3)
            await call_bystander(f"/bystander/{number}", 403)
            assert [type(first_error(each)) for each in injector.bugs] == [Injected], kind
            assert "Injected" in expected_bugs(), kind
            tested.add(kind)
        await trio.sleep(30)
        health = await mesh.control.components.api_context.health.answer("")
        assert {line.part for line in health.lines if BUG in line.text} == {"proxies", "control plane"}

    run_mesh(story, patience=240.0)
    assert len(tested) > 40


def test_a_policy_arrives_although_its_first_delivery_fails(monkeypatch, expected_bugs):
    statuses = []

    async def story(mesh):
        mesh.service("bystander")
        gateway = mesh.gateway()
        await mesh.apply(CONFIGURATION)
        await trio.sleep(30)
        monkeypatch.setattr(ConfigPipeline, "_publish", failing_once(ConfigPipeline._publish))
        mesh.put(POLICY % "/bystander")
        await trio.sleep(3)
        statuses.append((await gateway.call("GET", "http://shop.test/bystander")).status)

    with pytest.RaisesGroup(Injected, flatten_subgroups=True):
        run_mesh(story, patience=240.0)
    assert statuses == [403]
    assert "_merge_sources" in expected_bugs()


async def test_check_names_a_node_agent_whose_job_keeps_failing(tmp_path, monkeypatch, autojump_clock, expected_bugs):
    monkeypatch.setattr(NodeKeys, "_expire", lambda _self: fail())
    with pytest.raises(ExceptionGroup):  # noqa: PT012 - the mesh raises its bugs at the end
        async with open_failing_mesh(tmp_path) as mesh:
            control = await mesh.control("a")
            mesh.agent("machine-1")
            await trio.sleep(90)
            lines = await control.check()
    assert [line.state for line in lines if "node agents" in line.text and "machine-1" in line.details[0]] == [
        "warning",
        "error",
    ]
    assert "Injected" in expected_bugs()
