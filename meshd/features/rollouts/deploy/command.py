"""The flags of ``meshd rollout deploy``."""

from __future__ import annotations

import gc
import os
import re
import sys
import time
from typing import Annotated, Final

import typer

from meshd.cli.options import parsers, shared

DEFAULT_DRAIN_TIMEOUT: Final = 30.0
"""Source: ``terminationGracePeriodSeconds`` of Kubernetes."""
MAX_ANSWER_SIZE: Final = 1024


def _compose_option(*names: str, metavar: str) -> object:
    return typer.Option(*names, metavar=metavar, help="As for `docker compose`.", show_default=False)


def parse_probe(text: str) -> str:
    """Check ``[:PORT]/PATH``."""
    found = re.match(r"(?::([0-9]{1,5}))?/", text)
    if found is None or not 0 < int(found[1] or 1) < 65536:
        raise typer.BadParameter(f"{text!r} is not a path: write /cart, or :8080/cart for a port of the service")
    return text


def deploy(
    services: Annotated[list[str], typer.Argument(metavar="SERVICE...", help="The services in the Compose file.")],
    *,
    probe: Annotated[
        list[str] | None,
        typer.Option(
            "--probe",
            parser=parse_probe,
            metavar="[:PORT]/PATH",
            help="Send GET requests for this path through the mesh, for a quiet service. Repeatable.",
            show_default=False,
        ),
    ] = None,
    probe_rate: Annotated[
        int, typer.Option("--probe-rate", min=1, max=100, metavar="N", help="Probes a second, for all paths together.")
    ] = 10,
    timeout: Annotated[
        float,
        parsers.duration_option(
            "--timeout",
            help="Keep the old version if there is no verdict in this time. With 0, a version with too few requests "
            "becomes stable without one.",
            show_default="0",
        ),
    ] = 0.0,
    drain_timeout: Annotated[
        float,
        parsers.duration_option("--drain-timeout", help="How long a container may finish calls.", show_default="30s"),
    ] = DEFAULT_DRAIN_TIMEOUT,
    share_volumes: Annotated[
        bool, typer.Option("--share-volumes", help="Let both versions write to the same volumes.")
    ] = False,
    renew_anon_volumes: Annotated[
        bool, typer.Option("--renew-anon-volumes", "-V", help="Give the new version new anonymous volumes.")
    ] = False,
    build: Annotated[bool, typer.Option("--build", help="Build the image first.")] = False,
    no_deps: Annotated[bool, typer.Option("--no-deps", help="Start no dependency, such as a migration.")] = False,
    pull: Annotated[str, _compose_option("--pull", metavar="always|missing|never")] = "",
    file: Annotated[list[str] | None, _compose_option("--file", "-f", metavar="FILE")] = None,
    project_name: Annotated[str, _compose_option("--project-name", "-p", metavar="NAME")] = "",
    project_directory: Annotated[str, _compose_option("--project-directory", metavar="DIR")] = "",
    env_file: Annotated[list[str] | None, _compose_option("--env-file", metavar="FILE")] = None,
    profile: Annotated[list[str] | None, _compose_option("--profile", metavar="NAME")] = None,
    control: shared.ControlOption = "",
) -> None:
    """Release the version in a Docker Compose file beside the running one.

    Run it in the project, instead of `docker compose up`. It starts the new containers, waits for the verdict, and
    drains and removes the version that no longer serves. After an interruption, run it again. It never removes a
    volume.

    Several services are released one after the other, in the order of depends_on, and otherwise as given.

    Exit code 0 means that the file's versions serve. 1: one has failed, or had no verdict in time. 65: a service was
    refused before any change. 69: Docker or the control plane cannot be reached. 4: one of them was lost during a
    release.
    """
    from meshd.features.rollouts.deploy import release, stack

    if "-" in (file or ()):
        raise typer.BadParameter("Compose reads it several times, so it cannot be standard input", param_hint="--file")
    if pull not in {"", "always", "missing", "never"}:
        raise typer.BadParameter("write always, missing or never", param_hint="--pull")
    compose_flags = (
        *_flags("--file", file),
        *_flags("--project-name", [project_name]),
        *_flags("--project-directory", [project_directory]),
        *_flags("--env-file", env_file),
        *_flags("--profile", profile),
    )
    image_flags = _flags("--pull", [pull])
    if build:
        image_flags.append("--build")
    options = release.Options(
        services=tuple(services),
        compose_flags=compose_flags,
        image_flags=tuple(image_flags),
        no_deps=no_deps,
        timeout=timeout,
        drain_timeout=drain_timeout,
        probes=tuple(probe or ()),
        probe_rate=probe_rate,
        share_volumes=share_volumes,
        renew_anon_volumes=renew_anon_volumes,
        control=control,
    )
    # A release can take hours.
    gc.enable()
    stack.run_command(options, _confirm, time.time())  # noqa: TID251 - the wall clock


def _flags(name: str, values: list[str] | None) -> list[str]:
    return [f"{name}={value}" for value in values or () if value]


def _confirm(problem: str) -> bool:
    if sys.stdin is None or not sys.stdin.isatty():
        return False
    print(f"meshd: {problem}. Continue? [y/N] ", end="", file=sys.stderr, flush=True)
    # A thread that waits in the buffer of stdin would block the exit after Ctrl-C.
    return os.read(sys.stdin.fileno(), MAX_ANSWER_SIZE).strip().lower() in {b"y", b"yes"}
