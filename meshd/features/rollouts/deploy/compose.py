"""Creates, starts and removes the containers of one service.

Compose creates and starts them, so they are the same as after ``docker compose up``. It cannot remove chosen
containers, so ``docker`` does that.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import attrs
import trio

from meshd.cli.output import print_message
from meshd.errors import ConfigError
from meshd.features.docker.capture.containers import COMPOSE_PROJECT
from meshd.features.rollouts.deploy.docker import EXIT_TIMEOUT, QUERY_TIMEOUT, Docker, DockerError
from meshd.features.rollouts.deploy.probes import script_command
from meshd.features.rollouts.deploy.project import Build, Replica, Service, wanted_count
from meshd.text import format_count

LOCAL_PULL_POLICIES: Final = (None, "missing", "if_not_present", "never")
"""With these, Compose uses an image that the engine has."""
SAME_IMAGE: Final = "--pull=missing"
"""All new containers must have the image of the first one, whatever the ``pull_policy`` is."""
_REMOVAL: Final = re.compile(r'\b(Network|Volume) "?([\w.-]+)"? +(?:Removing|Removed|exists but doesn)')


async def read_service(docker: Docker, flags: Sequence[str], name: str) -> Service:
    """Read a service from the project's files.

    Raises:
        ConfigError: the files are invalid, or have no such service.
    """
    try:
        text = await docker.run("compose", *flags, "config", "--format=json", name)
    except DockerError as error:
        raise ConfigError(str(error)) from error
    return Service(name, json.loads(text))


@attrs.frozen(kw_only=True)
class Compose:
    """All methods raise ``DockerError`` for a command that fails."""

    docker: Docker
    service: Service
    flags: Sequence[str]
    """Those that select the project."""
    image_flags: Sequence[str]
    """``--build`` and ``--pull``."""
    no_deps: bool = False

    async def list_project(self) -> list[Replica]:
        return await self.docker.list_containers(f"{COMPOSE_PROJECT}={self.service.project}")

    async def list_replicas(self) -> list[Replica]:
        return [each for each in await self.list_project() if each.service == self.service.name]

    async def list_others(self) -> list[Replica]:
        return [each for each in await self.list_project() if each.service != self.service.name]

    async def find_recreated(self) -> str:
        """Return a network or volume whose settings have changed. Compose would stop its containers to recreate it."""
        arguments = await self._up_arguments(0, "--no-start")
        output = await self.docker.attempt("compose", *self.flags, "--dry-run", "--progress=plain", *arguments)
        if found := _REMOVAL.search(output):
            return f"the {found[1].lower()} {found[2]}"
        return ""

    async def replace_stopped(self, count: int, deadline: float) -> list[Replica]:
        """Create the containers of a service that does not run. They get the anonymous volumes of the stopped ones."""
        name = self.service.name
        if await self.list_replicas():
            scale = f"--scale={name}={count}"
            await self._show(["up", "--no-start", "--no-deps", *self.image_flags, scale, name], deadline)
        else:
            await self._show(await self._up_arguments(count, "--no-start", *self.image_flags), deadline)
        return await self.list_replicas()

    async def create_beside(self, count: int, deadline: float) -> list[Replica]:
        """Return the containers that the file describes. Create the missing ones beside all others."""
        before = await self.list_replicas()
        build = await self.find_build(before)
        if build is None:
            # Only a new container tells the build for certain: it may need a pull, and `config --hash` of some
            # versions ignores env_file.
            await self._show(await self._up_arguments(1, "--no-start", *self.image_flags), deadline)
            known = {each.id for each in before}
            created = [each for each in await self.list_replicas() if each.id not in known]
            if not created:
                raise DockerError("Compose has created no container: another command may be changing the project")
            build = created[0].build
        new = await self._list_build(build)
        if len(new) < count:
            await self._show(await self._up_arguments(count - len(new), "--no-start", SAME_IMAGE), deadline)
            new = await self._list_build(build)
        return new[:count]

    async def _list_build(self, build: Build) -> list[Replica]:
        replicas = [each for each in await self.list_replicas() if each.build == build]
        return sorted(replicas, key=lambda each: not each.is_running)

    async def find_build(self, replicas: Sequence[Replica]) -> Build | None:
        """Return the build of a container that is up to date, if that is clear without a new one."""
        if self.image_flags or self.service.settings.get("pull_policy") not in LOCAL_PULL_POLICIES:
            return None
        image = await self.docker.attempt("image", "inspect", "--format={{.Id}}", self.service.image)
        builds = [each.build for each in replicas if each.container.image == image]
        if not builds:
            return None
        words = (await self.docker.attempt("compose", *self.flags, "config", f"--hash={self.service.name}")).split()
        return next((each for each in builds if each.config_hash in words), None)

    async def find_outdated(self, old: Sequence[Replica], new: Replica) -> list[Service]:
        """Return the other services that shared their image with this one, and do not run the new one."""
        config = json.loads(await self.docker.run("compose", *self.flags, "--profile=*", "config", "--format=json"))
        old_images = {replica.build.image for replica in old}
        outdated = {}
        for replica in await self.list_others():
            is_current = replica.build.image == new.build.image or replica.container.image == new.container.image
            if is_current or not replica.is_running or replica.service not in config["services"]:
                continue
            other = Service(replica.service, config)
            is_outdated = other.image == self.service.image or replica.build.image in old_images
            if not is_outdated and other.has_same_source(self.service):
                # Compose labels each image with its service, so equal builds have different IDs.
                is_outdated = await self._read_layers(replica) != await self._read_layers(new)
            if is_outdated:
                outdated[other.name] = other
        return list(outdated.values())

    async def _read_layers(self, replica: Replica) -> str:
        return await self.docker.attempt("image", "inspect", "--format={{.RootFS.Layers}}", replica.container.image)

    async def _update_dependencies(self, deadline: float) -> None:
        """Recreate the changed dependencies that do not run. A migration would otherwise run with its old image."""
        replicas = await self.list_project()
        stopped = {each.service for each in replicas} - {each.service for each in replicas if each.is_running}
        if names := [each.name for each in self.service.dependencies if each.name in stopped]:
            await self._show(["up", "--no-start", "--no-deps", *self.image_flags, *names], deadline)

    async def start(self, deadline: float) -> None:
        """Start all containers of the service, after its dependencies."""
        if not self.no_deps:
            await self._update_dependencies(deadline)
        await self._show(await self._up_arguments(0, "--detach", SAME_IMAGE), deadline)

    async def update(self, deadline: float) -> None:
        """Replace the containers of the service as ``docker compose up`` does, but no running dependency."""
        replicas = await self.list_replicas()
        count = wanted_count(self.service, replicas)
        if not any(replica.is_running for replica in replicas):
            await self.replace_stopped(count, deadline)
            await self.start(deadline)
            return
        # This runs a migration before the new version starts.
        await self.start(deadline)
        name = self.service.name
        await self._show(["up", "--detach", "--no-deps", *self.image_flags, f"--scale={name}={count}", name], deadline)

    async def _up_arguments(self, additional: int, *flags: str) -> list[str]:
        """Return an ``up`` that replaces and removes no container, also of a dependency."""
        counts = Counter(each.service for each in await self.list_project())
        counts[self.service.name] += additional
        names = [each.name for each in (*self.service.dependencies, self.service)]
        if self.no_deps:
            names = [self.service.name]
            flags = (*flags, "--no-deps")
        scales = [f"--scale={name}={counts[name]}" for name in names if counts[name]]
        return ["up", *flags, "--no-recreate", *scales, self.service.name]

    async def _show(self, arguments: Sequence[str], deadline: float) -> None:
        await self.docker.show("compose", *self.flags, *arguments, timeout=deadline - trio.current_time())

    async def remove(self, replica: Replica) -> None:
        """Stop and remove a container. Its volumes stay."""
        if replica.is_running:
            await self._run_stop_hooks(replica)
        await self.docker.run("stop", replica.id, timeout=replica.container.stop_timeout + QUERY_TIMEOUT)
        with suppress(DockerError):
            # The next container may get the same name, so a sidecar with its own container must have left the mesh.
            await self.docker.run("wait", replica.container.sidecar_name, timeout=EXIT_TIMEOUT)
        await self.docker.run("rm", replica.id)
        for mount in replica.mounts:
            if mount.is_anonymous:
                print_message(f"the data of {replica.name} at {mount.target} stays in the volume {mount.source}")

    async def drain(self, replica: Replica, seconds: float) -> None:
        """Wait until a container that gets no new calls has finished the others."""
        # A container without a sidecar has no requests.
        with suppress(DockerError):
            command = await self.docker.command_beside(replica.name, *script_command("drain", str(seconds)))
            if active := int(await self.docker.run(*command, timeout=seconds + QUERY_TIMEOUT)):
                calls = format_count(active, "call")
                print_message(f"warning: {replica.name} still has {calls} after --drain-timeout")

    async def reload_nginx(self, replica: Replica) -> bool:
        """Let nginx resolve its names again, which fails no request. Return False for another program."""
        with suppress(DockerError):
            if "nginx: master process" in await self.docker.run("top", replica.id):
                await self.docker.run("exec", replica.id, "nginx", "-s", "reload")
                print_message(f"reloaded nginx in {replica.name}, because {self.service.name} has other addresses")
                return True
        return False

    async def _run_stop_hooks(self, replica: Replica) -> None:
        for hook in self.service.settings.get("pre_stop") or ():
            flags = [f"--user={hook.get('user', '')}", f"--workdir={hook.get('working_dir', '')}"]
            if hook.get("privileged"):
                flags.append("--privileged")
            for name, value in (hook.get("environment") or {}).items():
                flags.append(f"--env={name}" if value is None else f"--env={name}={value}")
            # `docker compose config` doubles each dollar sign.
            arguments = [each.replace("$$", "$") for each in (*flags, replica.id, *hook["command"])]
            try:
                await self.docker.run("exec", *arguments)
            except DockerError as error:
                print_message(f"warning: pre_stop of {replica.name}: {error}")
