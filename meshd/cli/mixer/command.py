"""``meshd convert`` and ``meshd eval``: commands for policies and expressions of Istio 1.4 (Mixer)."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from meshd.cli.options import shared
from meshd.cli.output import OutputOption, cell, emit, emit_data

# ``meshd convert``.

NOT_EXACT = 1

PathsArgument = Annotated[
    list[Path] | None,
    typer.Argument(
        metavar="[PATH]...",
        help="Files and directories of YAML; `-` is standard input. Include the Services: selectors need their labels.",
        show_default=False,
    ),
]


def convert(
    paths: PathsArgument = None,
    file: shared.FilesOption = None,
    output: OutputOption = "yaml",
    namespace: Annotated[
        str, typer.Option("--namespace", "-n", metavar="NAME", help="The namespace of resources that do not name one.")
    ] = "default",
    root_namespace: Annotated[
        str,
        typer.Option(
            "--root-namespace", metavar="NAME", help="The root namespace. Its policies apply to the whole mesh."
        ),
    ] = "istio-system",
) -> None:
    """Convert Mixer policies of Istio 1.4 to current resources, and print them.

    Standard error lists the differences, with file and line. If current resources cannot express a policy, the output
    contains it unchanged, and it keeps its effect. Exit code 0: every request gets the same status as before; 1: a
    request may get another status, or a resource was not converted or is lost; 65: a file cannot be read.

    Example: meshd convert mixer-policies.yaml services.yaml > policies.yaml
    """
    from meshd.cli.mixer.runner import convert_files

    paths = [*(file or ()), *(paths or ())]
    if not paths:
        raise typer.BadParameter("give a file, a directory, or `-`", param_hint="--file")
    found = convert_files(paths, namespace=namespace, root_namespace=root_namespace)
    for remark in found.remarks:
        print(remark, file=sys.stderr)
    if not found.read:
        print(
            "there is nothing to convert: the input has no resource of a kind that only Istio 1.4 had", file=sys.stderr
        )
    if output == "json":
        emit_data("json", found.documents)
    elif output == "table" and found.documents:
        emit(output, ("kind", "namespace", "name"), [_row(each) for each in found.documents], empty="")
    for at, document in enumerate(found.documents if output == "yaml" else ()):
        if at:
            print("---")
        emit_data("yaml", document)
    if not found.exact:
        raise typer.Exit(NOT_EXACT)


def _row(document: Mapping[str, Any]) -> dict[str, Any]:
    metadata = document.get("metadata") or {}
    return {"kind": document.get("kind"), "namespace": metadata.get("namespace"), "name": metadata.get("name")}


# ``meshd eval``.


def evaluate(
    expression: Annotated[
        str,
        typer.Argument(
            metavar="EXPRESSION", help='A Mixer expression, as in a rule: request.headers["user"] | "nobody".'
        ),
    ],
    file: Annotated[
        Path | None,
        typer.Option(
            "--file",
            "-f",
            "--attributes",
            "-a",
            metavar="FILE",
            help="The attributes of the request: a map in YAML or JSON; `-` is standard input.",
        ),
    ] = None,
    types: Annotated[
        Path | None,
        typer.Option(
            "--types",
            metavar="FILE",
            help="Other attribute types: a map of attributes to types, or an attributemanifest.",
            show_default="Istio 1.4's",
        ),
    ] = None,
    output: OutputOption = "json",
) -> None:
    """Evaluate an expression of Istio 1.4's policy language, and print the result.

    It first checks the types, as when a rule is loaded. Exit code 65: the types do not match; 1: the expression has
    no value for these attributes.

    Example: meshd eval 'request.headers["user"] | "nobody"' --file request.yaml
    """
    from meshd.cli.mixer.runner import evaluate_expression
    from meshd.errors import ConfigError
    from meshd.policy.mixer.language.parser import ExpressionError

    try:
        value = evaluate_expression(expression, file, types)
    except ExpressionError as error:
        if sys.stderr.isatty() and expression.isprintable():
            print(f"  {expression}\n  {' ' * error.at}^", file=sys.stderr)
        raise ConfigError(error.message, path=error.path) from error
    if output == "json":
        print(json.dumps(value, ensure_ascii=False))
    elif output == "table" and not isinstance(value, Mapping):
        print(cell(value))
    elif output == "table":
        emit(output, ("name", "value"), [{"name": name, "value": each} for name, each in value.items()], empty="")
    else:
        emit_data(output, value)
