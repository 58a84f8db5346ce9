"""Lets one deployment at a time change a project, because Compose also scales the dependencies of a service.

The lock is the name of a container, so it holds for all users and machines that share an engine. The container ends
with its input, or when that is silent, so a killed or disconnected command leaves no lock.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Final

import trio

from meshd.cli.output import print_message
from meshd.errors import MeshdError
from meshd.features.rollouts.deploy.docker import HELPER_FLAGS, Docker, DockerError, Helper
from meshd.units import SECONDS
from meshd.unknown import Unknown, UnknownResult

LEASE_TIME: Final = 60 * SECONDS
RENEW_INTERVAL: Final = 5 * SECONDS
RETRY_INTERVAL: Final = 3 * SECONDS
MAX_IDLE_CHECKS: Final = 5
"""A container that has not started after so many checks belongs to a command that was killed."""
ECHO: Final = f'while line=$(timeout {LEASE_TIME:g} head -n 1) && [ -n "$line" ]; do echo "$line"; done'
RUN_FLAGS: Final = (*HELPER_FLAGS, "--interactive", "--network=none", "--entrypoint=sh")


@asynccontextmanager
async def lock_project(docker: Docker, project: str, image: str, max_wait: float) -> AsyncIterator[bool]:
    """Hold the lock during a block. Yield whether another deployment had it first.

    Raises:
        MeshdError: the other deployment takes too long, or the lock was lost.
    """
    name = f"{project}-meshd-deploy"
    deadline = trio.current_time() + max_wait
    has_waited = False
    while True:
        helper = await docker.start_helper("run", f"--name={name}", *RUN_FLAGS, image, "-c", ECHO)
        async with aclosing(helper):
            if await _acquire(helper):
                # A lost lock ends the block.
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_renew, helper)
                    yield has_waited
                    nursery.cancel_scope.cancel()
                return
        if not has_waited:
            print_message(f"waiting for another deployment of the project {project}")
        has_waited = True
        await _wait_free(docker, name, deadline)


async def _acquire(helper: Helper) -> bool:
    try:
        await helper.exchange(b"acquire")
    except DockerError as error:
        # The command has one exit code for all errors of the engine.
        if "already in use" not in str(error):
            raise
        return False
    return True


async def _wait_free(docker: Docker, name: str, deadline: float) -> None:
    idle_checks = 0
    while trio.current_time() < deadline:
        await trio.sleep(RETRY_INTERVAL)
        state = await docker.run("ps", "--all", f"--filter=name=^{name}$", "--format={{.State}}")
        if not state:
            return
        if state != "running":
            idle_checks += 1
        if idle_checks >= MAX_IDLE_CHECKS:
            # Without --force, this cannot remove a lock that is held.
            await docker.attempt("rm", name)
    raise MeshdError(f"another deployment is still running: try again later, or end it with `docker stop {name}`")


async def _renew(helper: Helper) -> None:
    while True:
        await trio.sleep(RENEW_INTERVAL)
        try:
            await helper.exchange(b"renew")
        except DockerError as error:
            reason = Unknown(f"the project's lock was lost: {error}", "the same command finishes the job")
            raise UnknownResult([reason], "the containers keep running") from error
