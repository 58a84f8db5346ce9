"""Reads the files of AccessLists that lie beside the configuration, for commands that need no running mesh.

A proxy reads such files from a directory of its own machine. If a user stores them with the configuration, the
commands can check them, too.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

import attrs

from meshd.config.extensions.access_list import AccessList, AccessListRead
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Origin
from meshd.errors import ConfigError, describe_os_error
from meshd.policy.lists.filter import kind_of
from meshd.policy.lists.parser import MAX_LIST_SIZE, read_list, run_all_steps

NOT_LOADED = "MD0105"


def with_lists(documents: Iterable[Document]) -> tuple[Document, ...]:
    """The resources with the content of their list files, where the files are next to them and valid."""
    return tuple(_with_list(each) for each in documents)


def _with_list(document: Document) -> Document:
    path = _list_file(document)
    if path is None:
        return document
    try:
        data = _read_list_file(path, document.resource)
    except ConfigError:
        return document
    fields = {field.name: getattr(document.resource, field.name) for field in attrs.fields(AccessList)}
    return attrs.evolve(document, resource=AccessListRead(**fields, content=data.decode("utf-8", "surrogateescape")))


def findings_of_lists(documents: Iterable[Document]) -> Iterator[Finding]:
    """The problems of such files."""
    for document in documents:
        path = _list_file(document)
        if path is not None:
            try:
                _read_list_file(path, document.resource)
            except ConfigError as error:
                message = f"proxies cannot load this list of {document.key}: {error.message}"
                yield Finding(NOT_LOADED, Level.ERROR, message, str(document.key), Origin(str(path)))


def _list_file(document: Document) -> Path | None:
    access_list = document.resource
    if not isinstance(access_list, AccessList) or not access_list.file or not document.origin.line:
        return None
    path = Path(document.origin.file).parent / access_list.file
    return path if path.is_file() else None


def _read_list_file(path: Path, access_list: AccessList) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(MAX_LIST_SIZE + 1)
    except OSError as error:
        raise ConfigError(f"it cannot be read: {describe_os_error(error)}") from error
    run_all_steps(read_list(data, kind_of(access_list.by)))
    return data
