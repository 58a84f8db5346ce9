"""What meshd made itself can be shown as if it had been written, and read again."""

from __future__ import annotations

import json
from pathlib import Path

from meshd.config.documents.directory import load_paths
from meshd.config.documents.text import as_object
from meshd.config.yaml.loader import Loader

EXAMPLES = Path(__file__).parents[3] / "examples"


def test_every_example_is_the_same_when_it_is_read_again() -> None:
    documents, _ = load_paths([EXAMPLES])
    assert len(documents) > 20
    for document in documents:
        (again,) = Loader().load(json.dumps(as_object(document)), "again")
        assert again.document is not None, (str(document), again.problems)
        assert again.document.resource == document.resource
        assert (again.document.key, again.document.labels) == (document.key, document.labels)
