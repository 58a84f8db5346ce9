"""``meshd convert``: converts an IstioOperator to Helm values, and Mixer policies to current resources."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from meshd.cli.config.output import NamespaceOption
from meshd.cli.options import parsers, shared
from meshd.cli.output import OutputOption, emit, emit_data
from meshd.disk.bounded import read_file
from meshd.errors import ConfigError

if TYPE_CHECKING:
    from meshd.features.mixer.migration.converter import Conversion, Text


NOT_EXACT = 1

PathsArgument = Annotated[
    list[Path] | None,
    typer.Argument(
        metavar="[PATH]...",
        help="Files and directories of YAML; `-` is standard input. Mixer policies also need their Services.",
    ),
]


def convert(
    paths: PathsArgument = None,
    file: shared.FilesOption = None,
    output: OutputOption = "yaml",
    namespace: NamespaceOption = "default",
    root_namespace: Annotated[
        str,
        parsers.name_option("--root-namespace", help="The root namespace. Its policies apply to the whole mesh."),
    ] = "istio-system",
    values: Annotated[
        bool,
        typer.Option("--values", help="Convert the IstioOperator, even in a directory or beside Mixer policies."),
    ] = False,
    beside_istio: Annotated[
        bool,
        typer.Option("--beside-istio", help="Like --values, for a cluster in which Istio keeps running."),
    ] = False,
) -> None:
    """Convert an IstioOperator to Helm values, or Istio 1.4 Mixer policies to current resources, and print them.

    Standard error lists the differences and omitted fields, with file and line. If current resources cannot express a
    policy, the output contains it unchanged, and it keeps its effect. Exit code 0: every request gets the same status
    as before; 1: a request may get a different status, or something was not converted or is lost; 65: a file cannot be
    read, or an IstioOperator is invalid.

    Example: meshd convert istio-operator.yaml > meshd-values.yaml

    Example: meshd convert mixer-policies.yaml services.yaml > policies.yaml
    """
    from meshd.features.mixer.migration import converter
    from meshd.features.mixer.migration.operator.values import convert_to_values, find_operators

    paths = shared.input_paths(file, paths)
    texts = list(_read_texts(paths))
    if values or beside_istio:
        _print_values(convert_to_values(texts, beside_istio=beside_istio), output)
        return
    conversion = converter.convert(texts, namespace=namespace, root_namespace=root_namespace)
    operators = find_operators(texts)
    # Scripts apply the output for a directory as resources, also after its last Mixer policy is gone.
    expects_resources = conversion.read or any(path.is_dir() for path in paths)
    if operators and not expects_resources:
        _print_values(convert_to_values(texts), output)
        return
    if not operators and not expects_resources:
        print("the input has no readable resource with `kind: IstioOperator`", file=sys.stderr)
    for operator in operators:
        print(f"{operator.origin}: note IstioOperator: --values converts it to Helm values", file=sys.stderr)
    _print_resources(conversion, output)


def _print_values(conversion: Conversion, output: str) -> None:
    for note in conversion.notes:
        print(note, file=sys.stderr)
    # Values have no table form, so emit_data prints YAML instead.
    emit_data(output, conversion.documents[0])
    if not conversion.exact:
        raise typer.Exit(NOT_EXACT)


def _print_resources(conversion: Conversion, output: OutputOption) -> None:
    for note in conversion.notes:
        print(note, file=sys.stderr)
    if not conversion.read:
        print(
            "there is nothing to convert: the input has no resource of a kind that only Istio 1.4 had", file=sys.stderr
        )
    if output == "json":
        emit_data("json", conversion.documents)
    elif output == "table" and conversion.documents:
        emit(output, ("kind", "namespace", "name"), [_row(each) for each in conversion.documents], empty="")
    for index, document in enumerate(conversion.documents if output == "yaml" else ()):
        if index:
            print("---")
        emit_data("yaml", document)
    if not conversion.exact:
        raise typer.Exit(NOT_EXACT)


def _row(document: Mapping[str, Any]) -> dict[str, Any]:
    metadata = document.get("metadata") or {}
    return {"kind": document.get("kind"), "namespace": metadata.get("namespace"), "name": metadata.get("name")}


def _read_texts(paths: Sequence[Path]) -> Iterator[Text]:
    """The texts of files and directories; ``-`` is standard input."""
    from meshd.cli.files.upload import config_files
    from meshd.config.documents.input import STDIN, standard_input
    from meshd.features.mixer.migration.converter import Text

    for path in paths:
        if str(path) == STDIN:
            yield Text("<stdin>", standard_input())
            continue
        files = config_files(path) if path.is_dir() else [path]
        for file in files:
            try:
                yield Text(str(file), read_file(file))
            except OSError as error:
                raise ConfigError(f"cannot be read: {error.strerror or error}", origin=str(file)) from error
