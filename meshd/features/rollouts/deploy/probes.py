"""Sends GET requests to a quiet service. They begin at a proxy, because only the reports of callers count."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from contextlib import aclosing, suppress
from importlib.resources import files
from typing import Final, NamedTuple
from urllib.parse import quote

import attrs
import trio

from meshd.cli.output import print_message
from meshd.config.documents.publish import parse_site
from meshd.config.model.discovery.services import is_sticky
from meshd.features.docker.capture.containers import HTTP_PORT, ContainerWorkload, workload_of
from meshd.features.docker.capture.kernel import parse_listening_ports
from meshd.features.docker.capture.messages import GATEWAY_PORTS
from meshd.features.rollouts.deploy.docker import Docker, DockerError
from meshd.features.rollouts.deploy.messages import PublishedSite
from meshd.features.rollouts.deploy.project import Replica
from meshd.units import SECONDS

REPORT_INTERVAL: Final = 10 * SECONDS
RETRY_DELAY: Final = 1 * SECONDS
STICKY_VISITORS: Final = 1000
"""With sticky sessions, each visitor reaches only one version."""


class Probe(NamedTuple):
    """A request for ``script.py``."""

    address: str
    port: int
    host: str
    path: str
    tls_port: int = 0
    """Only a request at the gateway has one."""
    visitors: int = 1
    """The number of different user agents."""


def script_command(*arguments: str) -> tuple[str, ...]:
    """Return the command that runs ``script.py`` in meshd's image."""
    source = files("meshd.features.rollouts.deploy").joinpath("script.py").read_text(encoding="utf-8")
    return "python3", "-I", "-c", source, *arguments


def plan_probe(text: str, workload: ContainerWorkload, listening: frozenset[int]) -> Probe:
    """Return the request for ``[:PORT]/PATH``. Without the colon, a published path takes the way of visitors."""
    is_direct = text.startswith(":")
    port, slash, rest = text.removeprefix(":").partition("/")
    path = quote(slash + rest.partition("#")[0], safe="/?%&=+,;:@!$'()*")
    for site in map(parse_site, workload.sites):
        if not is_direct and re.match(f"{re.escape(site.path)}($|[/?])", path):
            return Probe("127.0.0.1", GATEWAY_PORTS[80], site.host.replace("*", "probe"), path, GATEWAY_PORTS[443])
    if port:
        number = int(port)
    else:
        ports = [each.number for each in workload.with_listening(listening) if each.may_be_http]
        number = min(ports, key=lambda each: each not in listening, default=HTTP_PORT)
    return Probe(workload.host, number, f"{workload.service}:{number}", path)


def site_paths(workload: ContainerWorkload, published: Sequence[PublishedSite]) -> list[str]:
    """Return the probes for the published sites of a container. A password would stop those at the gateway."""
    port = ":" if workload.password else ""
    paths = [f"{port}{parse_site(site).path}/" for site in workload.sites]
    paths += (f"{parse_site(site.location).path}/" if site.location else site.direct_probe for site in published)
    return list(dict.fromkeys(paths))


@attrs.frozen
class Prober:
    """``rate``: the requests a second for all paths together."""

    docker: Docker
    gateway: str
    rate: float

    async def run(self, replica: Replica, paths: Sequence[str], published: Sequence[PublishedSite]) -> None:
        """Send requests to the service of a ready container, until cancelled."""
        listening: frozenset[int] = frozenset()
        for table in ("tcp", "tcp6"):
            with suppress(DockerError):
                text = await self.docker.run(
                    *await self.docker.command_beside(replica.name, "cat", f"/proc/net/{table}")
                )
                listening |= parse_listening_ports(text.splitlines())
        workload = workload_of(replica.container)
        if published and await self._has_gateway():
            locations = (site.location for site in published if site.location)
            workload = attrs.evolve(workload, sites=(*workload.sites, *locations))
        by_proxy: dict[str, list[Probe]] = {}
        visitors = STICKY_VISITORS if is_sticky(replica.container.labels) else 1
        for path in paths:
            probe = plan_probe(path, workload, listening)._replace(visitors=visitors)
            by_proxy.setdefault(self.gateway if probe.tls_port else replica.name, []).append(probe)
        # The tasks report their own errors, and try again.
        async with trio.open_nursery() as nursery:
            for proxy, probes in by_proxy.items():
                nursery.start_soon(self._send_from, proxy, probes, self.rate * len(probes) / len(paths))

    async def _has_gateway(self) -> bool:
        """The gateway for the sites of ``meshd publish`` may be on another machine."""
        with suppress(DockerError):
            return (await self.docker.run("inspect", "--format={{.State.Running}}", self.gateway)).strip() == "true"
        return False

    async def _send_from(self, proxy: str, probes: Sequence[Probe], rate: float) -> None:
        command = script_command("probe", json.dumps([each._asdict() for each in probes]), str(rate))
        printed = set()

        def warn(problem: str) -> None:
            if problem not in printed:
                print_message(f"warning: {problem}")
                printed.add(problem)

        while True:
            try:
                verb, *arguments = await self.docker.command_beside(proxy, *command)
                async with aclosing(await self.docker.start_helper(verb, "--interactive", *arguments)) as helper:
                    while True:
                        await trio.sleep(REPORT_INTERVAL)
                        for url, result in json.loads(await helper.exchange(b"")).items():
                            hint = "a release needs a 2xx status; `--probe :PORT/PATH` bypasses the gateway"
                            warn(f"no probe of {url} has succeeded ({result}): {hint}")
            except (DockerError, json.JSONDecodeError) as error:
                warn(f"{proxy} cannot send probes: {error}")
                await trio.sleep(RETRY_DELAY)
