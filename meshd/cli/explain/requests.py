"""The requests that ``meshd explain`` explains: read from its flags or from a YAML file."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from meshd.analysis.explain.request import ExplainRequest, InvalidRequestSpec
from meshd.errors import describe_os_error

MAX_CALLS = 10_000
PROXY_FLAGS = frozenset({"from", "through", "mode"})


def request_from_flags(values: Mapping[str, Any]) -> ExplainRequest:
    """A request from flags.

    Raises:
        InvalidRequestSpec: it is not valid.
    """
    request = ExplainRequest.of(values)
    request.call()
    return request


def read_requests(file: Path, flags: Mapping[str, Any]) -> tuple[ExplainRequest, ...]:
    """The requests of a file: a YAML list of mappings with the names of the flags.

    Args:
        file: ``-`` is standard input.
        flags: Default values for all requests.

    Raises:
        InvalidRequestSpec: a request is not valid; the message says which one.
    """
    # Most requests come from flags and do not need the modules that read files.
    from meshd.config.documents.input import STDIN, standard_input
    from meshd.config.yaml.parser import parse
    from meshd.disk.bounded import read_file

    try:
        text = standard_input() if str(file) == STDIN else read_file(file)
    except OSError as error:
        raise InvalidRequestSpec(f"{file}: cannot be read: {describe_os_error(error)}") from error
    parsed = parse(text)
    for problem in parsed.problems:
        raise InvalidRequestSpec(f"{file}:{problem.line}:{problem.column}: {problem}")
    entries: Any = parsed.trees[0].value if len(parsed.trees) == 1 else None
    if not isinstance(entries, list) or not entries:
        raise InvalidRequestSpec(f"{file}: expected a list of requests, each with a url")
    if len(entries) > MAX_CALLS:
        raise InvalidRequestSpec(f"{file}: there are {len(entries)} requests; at most {MAX_CALLS} are allowed")
    return tuple(_parse_request(each, flags, f"{file}: call {number}") for number, each in enumerate(entries))


def _parse_request(values: Any, flags: Mapping[str, Any], where: str) -> ExplainRequest:
    if not isinstance(values, dict):
        raise InvalidRequestSpec(f"{where}: expected a mapping with a url, found {values!r}")
    # The selection of the proxy is one unit: a request that sets a part of it replaces all of it.
    proxy_flags = PROXY_FLAGS.intersection(values)
    defaults = {key: value for key, value in flags.items() if not (proxy_flags and key in PROXY_FLAGS)}
    try:
        return request_from_flags({**defaults, **values})
    except InvalidRequestSpec as error:
        raise InvalidRequestSpec(f"{where}: {error.message}") from error
