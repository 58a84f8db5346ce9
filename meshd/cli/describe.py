"""``meshd describe``: shows the configuration of a service or workload, from a control plane or from files."""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from meshd.cli.clock import wall_clock
from meshd.cli.options import shared
from meshd.cli.output import OutputOption, emit_data
from meshd.errors import ConfigError, MeshdError

if TYPE_CHECKING:
    from meshd.analysis.describe.format import Description


KINDS = frozenset({"service", "svc", "services", "pod", "po", "pods", "workload"})
"""The words ``service`` and ``pod``, which istioctl and kubectl need before a name. Here they are optional."""


NameArgument = Annotated[
    str,
    typer.Argument(
        metavar="SERVICE|WORKLOAD",
        help="A service: reviews, reviews.default or its full host name. Or a workload, as default/reviews-v1, or the name of a proxy.",
    ),
]


def describe(
    name: NameArgument,
    paths: Annotated[
        list[Path] | None,
        typer.Argument(
            metavar="[PATH]...",
            help="Files and directories of YAML; `-` is standard input. Without them the control plane is used.",
        ),
    ] = None,
    file: shared.FilesOption = None,
    namespace: shared.NamespaceOption = "default",
    control: shared.ControlOrConsoleOption = "",
    output: OutputOption = "table",
) -> None:
    """Show the configuration of a service or workload on one page.

    It lists its ports and workloads, routes with file and line, subsets, mutual TLS, authorization policies in
    evaluation order, and findings. Important problems come first, such as a policy that denies all requests, or a
    subset without workloads. A running control plane adds the state of the proxies and the endpoints that they have
    ejected.
    """
    if name in KINDS and paths and len(paths) == 1 and not paths[0].exists():
        # istioctl needs the word ``service``: `describe service reviews`.
        name, paths = str(paths[0]), None
    kind, slash, bare = name.partition("/")
    if slash and kind in KINDS:
        name = bare
    paths = [*(file or ()), *(paths or ())]
    if paths and control:
        raise typer.BadParameter("give PATH or --control, not both", param_hint="--control")
    from meshd.analysis.describe.format import description_text

    description = (
        describe_from_files(name, namespace, paths) if paths else describe_from_control_plane(name, namespace, control)
    )
    if output != "table":
        emit_data(output, description.to_json())
        return
    now = wall_clock()
    for line in description_text(description, min(shutil.get_terminal_size().columns, 100), now):
        print(line)


def describe_from_control_plane(name: str, namespace: str, control: str) -> Description:
    """The description from a running control plane.

    Args:
        name: A service, a workload or a proxy.
        namespace: The namespace of a name without one.
        control: As for ``resolve_control_plane``.

    Raises:
        MeshdError: nothing has this name.
        StartError: the control plane does not respond (exit code 69).
    """
    from meshd.analysis.describe.format import Description
    from meshd.cli.clients.control import query_control_plane, resolve_control_plane

    fallback_hint = "describe files: `meshd describe NAME PATH`"
    service = resolve_control_plane(control, fallback_hint=fallback_hint)
    body = json.dumps({"describe": {"name": name, "namespace": namespace}}).encode()
    return query_control_plane(
        service, Description, "describe", body, fallback_hint=fallback_hint, make_error=MeshdError
    )


def describe_from_files(name: str, namespace: str, paths: Sequence[Path]) -> Description:
    """The description from files.

    Raises:
        MeshdError: nothing has this name.
        StartError: the files have no usable configuration (exit code 65).
    """
    # A request to a control plane does not need these modules. Without them it takes a third of the time.
    from meshd.analysis.describe.subject import describe
    from meshd.analysis.explain.config import MeshConfiguration
    from meshd.analysis.repository.runner import Surroundings, report_of, run_analysis
    from meshd.analysis.repository.selection import Request
    from meshd.cli.analyze.registrations import fetch_registrations
    from meshd.cli.explain.local import usable_documents
    from meshd.config.model.gateway_api import infrastructure
    from meshd.control.sources.sidecars.workloads import drop_redeclared_services, join_groups

    registrations = fetch_registrations(paths)
    registered = registrations.documents
    request = Request(paths=tuple(paths))
    analysis = run_analysis(request, Surroundings(datetime.now(UTC), registered, registrations.proxies))
    (loaded,) = analysis.loaded
    documents = usable_documents(loaded)
    if registered:
        declared = (*documents, *infrastructure.services(documents))
        documents = tuple(join_groups(drop_redeclared_services((*declared, *registered))))
    config = MeshConfiguration.of(documents)
    try:
        return describe(config, name, namespace, report_of(analysis, request).findings)
    except ConfigError as error:
        raise MeshdError(error.message) from error
