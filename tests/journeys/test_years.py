"""Certificates of a whole mesh over years, outages and wrong clocks; on virtual time."""

from __future__ import annotations

import pytest
import trio.testing

from meshd.testing import Mesh, open_mesh
from tests.journeys.bookinfo import REVIEWS_URL, call_reviews, cut_between_sidecars, page_and_reviews
from tests.support.mesh.control_client import root_rotation

pytestmark = pytest.mark.slow


HOUR = 3600.0
DAY = 24 * HOUR
YEAR = 365 * DAY


async def pass_by(mesh: Mesh, seconds: float) -> None:
    """Let time go by; everybody looks at the clock within seconds."""
    mesh.clocks.leap(seconds - 10)
    await mesh.sleep(10)
    cut_between_sidecars(mesh)


@pytest.mark.long
async def test_ten_years(autojump_clock: trio.testing.MockClock) -> None:
    """Certificates that live 90 days, and a root that another follows by itself when a fifth of ten years is left."""
    async with open_mesh(certificate_ttl=90 * DAY, patience=230) as mesh:
        await page_and_reviews(mesh)
        end = mesh.wall_clock() + 10.5 * YEAR
        pins, serials = [mesh.control.components.authority.pin], set()
        while mesh.wall_clock() < end:
            await pass_by(mesh, 80 * DAY)
            await call_reviews(mesh)
            identity = mesh.workload("reviews").proxy.identity
            assert identity is not None
            serials.add(identity.serial)
            if mesh.control.components.authority.pin != pins[-1]:
                pins.append(mesh.control.components.authority.pin)
        assert len(pins) == 2
        assert len(serials) > 45
        assert identity.bundle_pem.count("BEGIN") == 1


async def test_a_clock_that_is_an_hour_off(mesh: Mesh) -> None:
    """As after a wrong time zone: certificates are dated back, so nobody notices. A day behind is told."""
    page = await page_and_reviews(mesh)
    for off in (HOUR, -HOUR):
        mesh.clocks.off[page.ip] = off
        for _ in range(2):
            await pass_by(mesh, 8 * HOUR)
            await call_reviews(mesh)
    mesh.clocks.off[page.ip] = -DAY
    await pass_by(mesh, 400)
    answer = await mesh.call("productpage", "GET", REVIEWS_URL)
    assert answer.status == 503
    assert "certificate is not yet valid: check the clocks of the hosts" in answer.reason
    mesh.clocks.off[page.ip] = 0
    await pass_by(mesh, 400)
    await call_reviews(mesh)


async def test_another_root_while_a_machine_was_off(mesh: Mesh) -> None:
    """It comes back with a certificate that lives, and knows only the root that has signed before."""
    page = await page_and_reviews(mesh)
    await call_reviews(mesh)
    await page.proxy.kill()
    root_rotation(mesh).prepare(by_itself=True)
    await pass_by(mesh, 0.4 * DAY)
    await pass_by(mesh, 0.4 * DAY)
    assert len(mesh.control.components.authority.bundle.roots) == 2
    await page.proxy.restart()
    await mesh.settled()
    await call_reviews(mesh)
    for _ in range(3):
        await pass_by(mesh, 0.5 * DAY)
        await call_reviews(mesh)
    assert len(mesh.control.components.authority.bundle.roots) == 1
