"""Deploys one or more services of a project, one after the other. All of them are checked before the first change."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack

from meshd.app.process.runtime import expected_error
from meshd.cli.clients.runner import run_async
from meshd.cli.output import print_message
from meshd.errors import ConfigError, MeshdError, StartError
from meshd.features.docker.capture.containers import ROLE
from meshd.features.docker.capture.gateway import gateway_name
from meshd.features.rollouts.deploy import project
from meshd.features.rollouts.deploy.compose import Compose, read_service
from meshd.features.rollouts.deploy.docker import Docker
from meshd.features.rollouts.deploy.lock import lock_project
from meshd.features.rollouts.deploy.mesh import ControlPlane, find_control
from meshd.features.rollouts.deploy.probes import Prober
from meshd.features.rollouts.deploy.project import Replica, Service
from meshd.features.rollouts.deploy.release import RESTART_TIMEOUT, Options, Release
from meshd.unknown import Unknown, UnknownResult

Confirm = Callable[[str], bool]


def run_command(options: Options, confirm: Confirm, started: float) -> None:
    """Run ``deploy``, and tell the user how to continue after an interruption."""
    try:
        run_async(deploy, options, Docker(), confirm, started, _print_result)
    except* KeyboardInterrupt:
        print_message("interrupted; the containers keep running, and the same command finishes the job")
        raise


def _print_result(service: str, result: str) -> None:
    print(f"{service}: {result}", flush=True)


async def deploy(
    options: Options, docker: Docker, confirm: Confirm, started: float, report: Callable[[str, str], None]
) -> None:
    """Release some services, and report the result of each. ``started``: the present time, in seconds since the epoch.

    Raises:
        ConfigError: a service was refused, and nothing has changed.
        StartError: Docker or the control plane cannot be reached.
        UnknownResult: one of them was lost during a release.
        MeshdError: a release has failed. The services before it stay deployed.

    Cancellation: all containers continue, and the control plane still decides.
    """
    services = await _read_services(docker, options)
    mesh = await docker.list_containers(ROLE)
    container = find_control(services[0].project, mesh)
    async with AsyncExitStack() as stack:
        has_waited = False
        # With the agent of systemd, there is no such container before the first service runs.
        if mesh:
            image = (container or mesh[-1]).container.image
            max_wait = options.timeout or sum(map(project.default_timeout, services))
            has_waited = await stack.enter_async_context(lock_project(docker, services[0].project, image, max_wait))
        if has_waited:
            services = await _read_services(docker, options)
        releases = _create_releases(options, docker, services, container, stack)
        # After a reboot, the control plane may still be starting.
        is_starting = container is not None and container.container.health == "starting"
        await _check(releases, confirm, RESTART_TIMEOUT if is_starting else 0)
        for index, release in enumerate(releases):
            later = [service.name for service in services[index + 1 :]]
            try:
                report(release.name, await _run(release, started if has_waited else None, later))
            except MeshdError as error:
                if later:
                    print_message(f"not deployed, because {release.name} has failed: {', '.join(later)}")
                if index and isinstance(error, ConfigError):
                    # The exit code of a refusal says that nothing has changed.
                    raise MeshdError(str(error)) from error
                raise


async def _run(release: Release, waited_since: float | None, later: Sequence[str]) -> str:
    """As ``Release.run``. Without Docker or the control plane, nobody knows how the release ends."""
    try:
        result = await release.run(waited_since, later)
    except* StartError as group:
        error = expected_error(group)
        reason = Unknown(str(error), "the same command finishes the job")
        raise UnknownResult([reason], "the containers keep running") from error
    return result


async def _read_services(docker: Docker, options: Options) -> list[Service]:
    services = [await read_service(docker, options.compose_flags, name) for name in dict.fromkeys(options.services)]
    return project.in_start_order(services)


def _create_releases(
    options: Options, docker: Docker, services: Sequence[Service], container: Replica | None, stack: AsyncExitStack
) -> list[Release]:
    """``container``: that of the control plane. ``stack`` closes the connections to it."""
    prober = Prober(docker, gateway_name(container.container.project if container else None), options.probe_rate)
    controls: dict[str, ControlPlane] = {}
    releases = []
    for service in services:
        _, namespace = service.mesh_name
        if namespace not in controls:
            controls[namespace] = ControlPlane.of(docker, container, options.control, namespace)
            stack.push_async_callback(controls[namespace].aclose)
        compose = Compose(
            docker=docker,
            service=service,
            flags=options.compose_flags,
            image_flags=options.image_flags,
            no_deps=options.no_deps,
        )
        releases.append(Release(options, compose, controls[namespace], prober))
    return releases


async def _check(releases: Sequence[Release], confirm: Confirm, max_wait: float) -> None:
    """Services without a Rollout may go along with one that has it. Alone, they mean a forgotten label."""
    problems = [await release.find_missing_rollout(max_wait) for release in releases]
    if all(problems):
        raise ConfigError(problems[0])
    for release in releases:
        await release.check(confirm)
