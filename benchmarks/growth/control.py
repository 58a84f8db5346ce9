"""``python -m benchmarks.growth.control FILE ARGUMENT...``: meshd, which appends the size of each parsed text to FILE."""

from __future__ import annotations

import os
import sys
from typing import Any

from meshd.config.yaml import parser


def main() -> None:
    """Replace the parser before another module imports it, and run meshd."""
    sizes, parse = os.open(sys.argv.pop(1), os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), parser.parse

    def counted_parse(source: bytes | str, *arguments: Any, **options: Any) -> parser.ParseResult:
        os.write(sizes, b"%d\n" % len(source))
        return parse(source, *arguments, **options)

    parser.parse = counted_parse
    from meshd.cli.main import main as meshd

    meshd()


if __name__ == "__main__":
    main()
