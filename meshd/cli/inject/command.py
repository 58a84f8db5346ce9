"""``meshd inject``: its flags."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from meshd.cli.options import parsers
from meshd.cli.options.parsers import control_url
from meshd.cli.options.shared import expand_flag_groups

FilesOption = Annotated[
    list[Path],
    parsers.file_option(
        "--file",
        "-f",
        help="YAML with pods, or with resources that create pods; `-` is standard input.",
    ),
]


class SidecarFlags(NamedTuple):
    """The sidecar to add."""

    proxy_image: Annotated[str, typer.Option("--proxy-image", metavar="IMAGE", help="The sidecar image.")] = ""
    ca_hash: Annotated[
        str,
        typer.Option(
            "--ca-hash",
            metavar="SHA256",
            help="The hash of the control plane's root certificate. `meshd control` logs it.",
        ),
    ] = ""
    webhook: Annotated[
        bool,
        typer.Option(
            "--webhook",
            help="Only mark the pods, so that the cluster's webhook adds their sidecars. It replaces --proxy-image and "
            "--ca-hash. `meshd kube-inject` sets it.",
        ),
    ] = False
    control: Annotated[
        str,
        typer.Option(
            "--control",
            parser=control_url,
            metavar="URL",
            help="The control plane's address, as seen from pods.",
        ),
    ] = "https://meshd-control.meshd-system.svc:15012"
    native: Annotated[
        bool,
        typer.Option(
            "--native/--no-native",
            help="Inject a native sidecar: an init container that keeps running (Kubernetes 1.29 and later).",
        ),
    ] = True
    ambient_on_sidecars: Annotated[
        bool,
        typer.Option(
            "--ambient-on-sidecars",
            help="Follow the label istio.io/dataplane-mode of pods, and of the Namespaces before them in the files.",
        ),
    ] = False


@expand_flag_groups
def inject(*, file: FilesOption, flags: SidecarFlags) -> None:
    """Inject sidecars into Kubernetes manifests (manual injection). Other resources stay unchanged.

    Standard error lists the resources that get no sidecar, and the reason.

    Example: meshd inject -f shop.yaml --proxy-image example.com/meshd:1 --ca-hash sha256:... | kubectl apply -f -
    """
    for flag, value in (("--proxy-image", flags.proxy_image), ("--ca-hash", flags.ca_hash)):
        if bool(value) == flags.webhook:
            raise typer.BadParameter("give either --proxy-image and --ca-hash, or --webhook", param_hint=flag)
    from meshd.cli.inject.manifests import inject_files
    from meshd.control.kubernetes.injection.pod import Sidecar

    sidecar = Sidecar(
        flags.proxy_image, flags.control, flags.ca_hash, native=flags.native, ambient=flags.ambient_on_sidecars
    )
    sys.stdout.writelines(inject_files(file, sidecar, warn=lambda line: print(line, file=sys.stderr)))
