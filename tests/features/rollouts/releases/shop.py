"""A service with a Rollout in a whole mesh, on virtual time."""

from __future__ import annotations

from collections import Counter

import trio

from meshd.errors import MeshdError
from meshd.protocol.messages.rollouts import RolloutRequest
from tests.support.builders.resources import resource
from tests.support.mesh.rollouts import RolloutControl

# The generous limit needs only about 40 requests to each version.
QUICK = "{steps: [25, 50], stepDuration: 5s, maxErrorIncrease: 30}"
LONG = "{steps: [50], stepDuration: 1h}"


class Shop:
    """A service of which only v1 runs at first, and its caller."""

    def __init__(self, mesh, service):
        self.mesh, self.service = mesh, service
        self.send = lambda **more: mesh.call("front", "GET http://shop/", **more)

    @classmethod
    async def open(cls, mesh, spec=QUICK, *resources, protocol="http", labels=None, **versions):
        await mesh.apply(*resources)
        mesh.service("front")
        versions = {"v1": "v1", "v2": "v2"} | versions
        shop = cls(mesh, await mesh.service("shop", versions=versions, protocol=protocol, labels=labels))
        for version in list(versions)[1:]:
            await shop.service[version].proxy.stop()
        if spec is not None:
            await mesh.apply(resource("Rollout", "shop", spec))
        await mesh.sleep(2)
        return shop

    @property
    def control(self):
        return RolloutControl(self.mesh.control.components)

    @property
    def row(self):
        (row,) = (row for row in self.control.rows() if row.service.startswith("shop."))
        return row

    async def start(self, version):
        self.service[version].proxy.start()
        await self.service[version].proxy.ready()
        await self.mesh.sleep(2)

    async def command(self, action, version=None):
        await self.control.command(RolloutRequest(action, "shop", version=version), "anna")
        await self.mesh.sleep(1)

    async def served(self, requests=20, **more):
        """The bodies of successful responses, and the statuses of the others."""
        answers = [await self.send(**more) for _ in range(requests)]
        return Counter(each.text if each.status == 200 else each.status for each in answers)

    async def load(self, seconds=120, **more):
        """Send four requests a second until the release has ended."""
        results = Counter()

        async def send():
            try:
                results.update(await self.served(1, **more))
            except MeshdError:
                results["lost"] += 1

        async with trio.open_nursery() as nursery:
            for _ in range(seconds * 4):
                if self.row.phase != "progressing":
                    break
                nursery.start_soon(send)
                await self.mesh.sleep(0.25)
        await self.mesh.sleep(1)
        return results

    async def warnings(self):
        lines = (await self.mesh.control.components.api_context.health.answer("")).lines
        return [each.text for each in lines if each.check == "rollouts" and each.state != "ok"]
