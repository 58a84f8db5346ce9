"""Builds the single file: runs shiv with a start program of our own. The arguments are those of shiv.

python -m tools.artefacts.single_file -c meshd -o dist/meshd .
"""

from __future__ import annotations

import os
import stat
import sys
import sysconfig
from pathlib import Path
from typing import Any

from shiv import builder, cli

START = Path(__file__).with_name("bootstrap.py")
write_member = builder.write_to_zipapp


def write_with_fixed_mode(*arguments: Any, **options: Any) -> None:
    """Add a file to the archive with the mode 644 or 755. Its own mode depends on the umask of the user."""
    if found := options.get("stat"):
        mode = 0o755 if found.st_mode & stat.S_IXUSR else 0o644
        options["stat"] = os.stat_result((stat.S_IFREG | mode, *found[1:]))
    write_member(*arguments, **options)


def main() -> None:
    """Build the file."""
    text = START.read_text(encoding="utf-8")
    system, _, machine = sysconfig.get_platform().partition("-")
    if system == "linux":
        text = text.replace('MACHINE = ""', f'MACHINE = "{machine}"')
    # shiv fills this template with ``str.format``.
    builder.MAIN_TEMPLATE = text.replace("{", "{{").replace("}", "}}")
    builder.write_to_zipapp = write_with_fixed_mode
    cli.main(prog_name="shiv")


if __name__ == "__main__":
    sys.exit(main())
