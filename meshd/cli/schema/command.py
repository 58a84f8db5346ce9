"""``meshd schema``."""

from __future__ import annotations


def schema() -> None:
    """Print a JSON Schema of all resource kinds, for completion and validation in editors.

    It checks field names, types and values. `meshd analyze` also checks the rules between fields and resources.

    Example: meshd schema > meshd.schema.json
    """
    from meshd.cli.schema.document import schema_text

    print(schema_text(), end="")
