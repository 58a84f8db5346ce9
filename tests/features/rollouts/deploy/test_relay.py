"""The relay with a real control plane."""

from contextlib import aclosing

import pytest
import trio

from meshd.errors import ConfigError, StartError
from meshd.features.rollouts.deploy.mesh import ControlPlane
from meshd.protocol.messages.rollouts import ABORT, RolloutRequest
from tests.support.builders.resources import resource
from tests.support.fakes.deployments import Engine, FakeDocker, replica
from tests.support.system.programs import environment, running_control


@pytest.mark.slow
async def test_the_local_control_plane_is_used_if_the_container_has_none(tmp_path, monkeypatch):
    for name, value in environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    engine = Engine()
    engine.is_reachable = False
    async with aclosing(ControlPlane.of(FakeDocker(engine=engine), replica(), "", "shop")) as control:
        with running_control(tmp_path, config=resource("Rollout", "web", "{}", namespace="shop")):
            with trio.fail_after(120):
                while not (rows := (await control.send()).rollouts):  # noqa: ASYNC110 - another process
                    await trio.sleep(0.1)
            assert [each.name for each in rows] == ["web"]
            with pytest.raises(ConfigError, match="no release is in progress"):
                await control.send(RolloutRequest(ABORT, "web", "shop"))
        with pytest.raises(StartError):
            await control.send()
