"""The common part of the generators of docs/reference: it writes a page, or checks whether it is current.

python -m tools.NAME_reference PAGE          write it
python -m tools.NAME_reference --check PAGE  exit 1 if it is not current
"""

from __future__ import annotations

import sys
from pathlib import Path


def write_or_check(text: str) -> int:
    """Writes or checks a page, as the command line requires. Returns the exit code."""
    *flags, target = sys.argv[1:]
    path = Path(target)
    if "--check" not in flags:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        return 0
    if path.exists() and path.read_text(encoding="utf-8") == text:
        return 0
    print(f"{path} is not current: run `make docs-reference`", file=sys.stderr)
    return 1
