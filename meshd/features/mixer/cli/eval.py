"""``meshd eval``: its flags and its output."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated

import typer

from meshd.cli.options import parsers
from meshd.cli.output import OutputOption, cell, emit, emit_data
from meshd.errors import ConfigError


def evaluate(
    expression: Annotated[
        str,
        typer.Argument(
            metavar="EXPRESSION", help='A Mixer expression, as in a rule: request.headers["user"] | "nobody".'
        ),
    ],
    file: Annotated[
        Path | None,
        parsers.file_option(
            "--file",
            "-f",
            help="The request attributes: a map in YAML or JSON; `-` is standard input.",
        ),
    ] = None,
    types: Annotated[
        Path | None,
        parsers.file_option(
            "--types",
            help="Other attribute types: a map of attributes to types, or an attributemanifest.",
            show_default="the attributes of Istio 1.4",
        ),
    ] = None,
    output: OutputOption = "json",
) -> None:
    """Evaluate an Istio 1.4 Mixer expression, and print the result.

    It first checks the types, as when a rule is loaded. Exit code 65: the types do not match; 1: the expression has
    no value for these attributes.

    Example: meshd eval 'request.headers["user"] | "nobody"' --file request.yaml
    """
    from meshd.features.mixer.cli.attributes import evaluate_expression
    from meshd.features.mixer.language.parser import ExpressionError

    try:
        value = evaluate_expression(expression, file, types)
    except ExpressionError as error:
        if sys.stderr.isatty() and expression.isprintable():
            print(f"  {expression}\n  {' ' * error.offset}^", file=sys.stderr)
        raise ConfigError(error.message, path=error.path) from error
    if output == "json":
        print(json.dumps(value, ensure_ascii=False))
    elif output == "table" and not isinstance(value, Mapping):
        print(cell(value))
    elif output == "table":
        emit(output, ("name", "value"), [{"name": name, "value": each} for name, each in value.items()], empty="")
    else:
        emit_data(output, value)
