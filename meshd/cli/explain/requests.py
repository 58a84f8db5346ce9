"""The requests that ``meshd explain`` explains: read from its flags or from a YAML file."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from meshd.analysis.explain.request import ExplainRequest, InvalidRequestSpec

MAX_CALLS = 10_000
PROXY_FLAGS = frozenset({"from", "through", "mode"})


def request_from_flags(values: Mapping[str, Any]) -> ExplainRequest:
    """A request from flags.

    Raises:
        InvalidRequestSpec: it is not valid.
    """
    found = ExplainRequest.of(values)
    found.call()
    return found


def read_requests(file: Path, flags: Mapping[str, Any]) -> tuple[ExplainRequest, ...]:
    """The requests of a file: a YAML list of mappings with the names of the flags.

    Args:
        file: ``-`` is standard input.
        flags: Default values for all requests.

    Raises:
        InvalidRequestSpec: a request is not valid; the message says which one.
    """
    # Most requests come from flags and do not need the modules that read files.
    from meshd.config.documents.input import STDIN, read_file, standard_input
    from meshd.config.yaml.parser import parse

    try:
        text = standard_input() if str(file) == STDIN else read_file(file)
    except OSError as error:
        raise InvalidRequestSpec(f"{file}: cannot be read: {(error.strerror or str(error)).lower()}") from error
    parsed = parse(text)
    for problem in parsed.problems:
        raise InvalidRequestSpec(f"{file}:{problem.line}:{problem.column}: {problem}")
    found: Any = parsed.trees[0].value if len(parsed.trees) == 1 else None
    if not isinstance(found, list) or not found:
        raise InvalidRequestSpec(f"{file}: expected a list of requests, each with a url")
    if len(found) > MAX_CALLS:
        raise InvalidRequestSpec(f"{file}: there are {len(found)} requests; at most {MAX_CALLS} are allowed")
    return tuple(_parse_request(each, flags, f"{file}: call {number}") for number, each in enumerate(found))


def _parse_request(values: Any, flags: Mapping[str, Any], where: str) -> ExplainRequest:
    if not isinstance(values, dict):
        raise InvalidRequestSpec(f"{where}: expected a mapping with a url, found {values!r}")
    # The selection of the proxy is one unit: a request that sets a part of it replaces all of it.
    proxy_flags = PROXY_FLAGS.intersection(values)
    kept = {key: value for key, value in flags.items() if not (proxy_flags and key in PROXY_FLAGS)}
    try:
        return request_from_flags({**kept, **values})
    except InvalidRequestSpec as error:
        raise InvalidRequestSpec(f"{where}: {error.message}") from error
