"""Reads YAML 1.1, for two uses. Pure. All other input is for ``parser.py``.

``app/control/backup/archive.py`` migrates the data in Kubernetes backups up to meshd 0.5, which have no quotes around
texts such as ``Y`` and ``1e3``. The attribute files of ``meshd eval`` may contain timestamps and bytes.
"""

from __future__ import annotations

from typing import Any

import yaml

from meshd.errors import ConfigError


def read_yaml_1_1(text: bytes | str, origin: str) -> Any:
    """The value of one document. Raises ConfigError."""
    try:
        return yaml.safe_load(text)
    except (yaml.YAMLError, ValueError, LookupError, AttributeError) as error:
        # PyYAML raises the last three for a value that does not fit its type, such as `2025-13-01` or `!!bool a`.
        raise ConfigError(f"is neither YAML nor JSON: {str(error).splitlines()[0]}", origin=origin) from error
    except RecursionError:
        raise ConfigError("is nested too deeply", origin=origin) from None
