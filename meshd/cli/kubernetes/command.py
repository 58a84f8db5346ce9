"""``meshd inject`` and ``meshd create-remote-secret``: commands that write Kubernetes YAML."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

from meshd.cli.options.parsers import control_url, read

# ``meshd inject``.


def inject(
    file: Annotated[
        list[Path],
        typer.Option(
            "--file",
            "-f",
            "--filename",
            metavar="FILE",
            help="YAML with pods, or with resources that create pods; `-` is standard input.",
        ),
    ],
    proxy_image: Annotated[
        str, typer.Option("--proxy-image", metavar="IMAGE", help="The container image of the sidecar.")
    ],
    ca_hash: Annotated[
        str,
        typer.Option(
            "--ca-hash",
            metavar="SHA256",
            help="The hash of the control plane's root certificate. `meshd control` logs it.",
        ),
    ],
    control: Annotated[
        str,
        typer.Option(
            "--control",
            parser=control_url,
            metavar="URL",
            help="The address of the control plane, as pods can reach it.",
        ),
    ] = "https://meshd-control.meshd-system.svc:15012",
    native: Annotated[
        bool,
        typer.Option(
            "--native/--no-native",
            help="Add the sidecar as an init container that keeps running (Kubernetes 1.29 and later), not as a normal container.",
        ),
    ] = True,
) -> None:
    """Add a sidecar to the pods in YAML files, if you do not use the webhook. Other resources stay unchanged.

    Standard error lists the resources that get no sidecar, and the reason.

    Example: meshd inject -f shop.yaml --proxy-image example.com/meshd:1 --ca-hash sha256:... | kubectl apply -f -
    """
    from meshd.cli.kubernetes.manifests import inject_files

    for text in inject_files(
        file, (proxy_image, control, ca_hash), native=native, tell=lambda line: print(line, file=sys.stderr)
    ):
        sys.stdout.write(text)


# ``meshd create-remote-secret``.


def create_remote_secret(
    name: Annotated[str, typer.Option("--name", metavar="NAME", help="The name of the cluster in the mesh.")],
    server: Annotated[
        str,
        typer.Option(
            "--server", metavar="URL", help="The address of its API server that the other clusters can reach."
        ),
    ],
    file: Annotated[
        Path,
        typer.Option("--file", "-f", metavar="FILE", help="The Secret with a service account token of this cluster."),
    ] = Path("-"),
) -> None:
    """Create the Secret that gives other clusters access to this one, like `istioctl create-remote-secret`.

    It reads the Secret of the service account in the format of `kubectl get -o json`, from standard input or a file.

    Example: kubectl -n meshd-system get secret meshd-reader -o json | meshd create-remote-secret --name west --server
    https://west.example:6443 | kubectl --context east apply -f -
    """
    from meshd.cli.kubernetes.manifests import remote_secret

    sys.stdout.write(remote_secret(sys.stdin.read() if str(file) == "-" else read(file), name, server))
