"""``meshd convert``: converts policies of Istio 1.4 (Mixer) to current resources."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from meshd.cli.config.output import NamespaceOption
from meshd.cli.options import parsers, shared
from meshd.cli.output import OutputOption, emit, emit_data
from meshd.errors import ConfigError

if TYPE_CHECKING:
    from meshd.config.migration.converter import Text


NOT_EXACT = 1

PathsArgument = Annotated[
    list[Path] | None,
    typer.Argument(
        metavar="[PATH]...",
        help="Files and directories of YAML; `-` is standard input. Include the Services: selectors need their labels.",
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
) -> None:
    """Convert Istio 1.4 Mixer policies to current resources, and print them.

    Standard error lists the differences, with file and line. If current resources cannot express a policy, the output
    contains it unchanged, and it keeps its effect. Exit code 0: every request gets the same status as before; 1: a
    request may get a different status, or a resource was not converted or is lost; 65: a file cannot be read.

    Example: meshd convert mixer-policies.yaml services.yaml > policies.yaml
    """
    from meshd.config.migration import converter

    paths = shared.input_paths(file, paths)
    conversion = converter.convert(_read_texts(paths), namespace=namespace, root_namespace=root_namespace)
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
    from meshd.config.documents.input import STDIN, read_file, standard_input
    from meshd.config.migration.converter import Text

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
