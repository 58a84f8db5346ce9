"""Installs the command meshd for one user: ``make install`` and ``make uninstall``.

Each run fills a new virtual environment in PREFIX/lib/meshd, tests it, and only then changes the link PREFIX/bin/meshd.
So a failed run changes nothing, and running processes keep their files. It uses only the standard library.
"""

from __future__ import annotations

import argparse
import fcntl
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from meshd.internals.compiled import LIBRARY
from tools import compiler
from tools.requirements import compiler_problem

ROOT = Path(__file__).parents[1]
VENV_SCRIPT = ROOT / "tools" / "venv.sh"
CASES = ROOT / "examples" / "testing" / "request-routing.yaml"
MEMORY_PER_JOB = 1000 * 1000 * 1000
"""Bytes. mypyc and each process of gcc need up to 480 MB, and mypyc keeps its memory while gcc runs."""
VENV_PREFIX = "make-install-"
"""Only directories with this name are deleted. Users may keep their own environments beside them."""
PACKAGES_FILE = "meshd-packages.json"
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def say(text: str) -> None:
    """Print a line before the output of the next program."""
    print(f"meshd: {text}", flush=True)


def run(*command: str | Path, quiet: bool = False, **variables: str) -> None:
    """Run a program in the repository. With ``quiet``, its output appears only after a failure."""
    output = subprocess.PIPE if quiet else None
    environment = os.environ | variables
    with subprocess.Popen(
        command, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, stdout=output, text=True, start_new_session=True
    ) as process:
        try:
            text, _ = process.communicate()
        finally:
            # Otherwise pip or the C compiler would continue after an interruption.
            with suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)
    if process.returncode:
        print(text or "", end="")
        raise subprocess.CalledProcessError(process.returncode, command)


def available_memory(venv: Path) -> int:
    """The bytes that a build may use without swapping or reaching the limit of its container."""
    code = "from meshd.app.process.resources import default_limit; print(default_limit() or 0)"
    limits = [int(subprocess.check_output([venv / "bin" / "python", "-I", "-c", code]))]
    with suppress(OSError):
        limits += [int(kib) * 1024 for kib in re.findall(r"MemAvailable: *(\d+)", Path("/proc/meminfo").read_text())]
    return min(filter(None, limits), default=sys.maxsize)


def add_compiled_modules(venv: Path, memory: int) -> str:
    """Compile the request path. Returns the reason if the installation stays plain Python."""
    if memory < MEMORY_PER_JOB:
        return f"compiling needs {MEMORY_PER_JOB // 10**6} MB of free memory, and there are {memory // 10**6} MB"
    say("compiling the request path, which takes several minutes (ARGS=--plain skips this)")
    (packages,) = {each.resolve() for each in venv.glob("lib/*/site-packages")}
    # /tmp may be in memory.
    with TemporaryDirectory(dir=venv) as work:
        try:
            run(VENV_SCRIPT, "--add", "--target", work, *compiler.settings(ROOT)["compiler"], VENV=str(venv))
            options = ("--progress", f"--max-jobs={memory // MEMORY_PER_JOB}")
            run(venv / "bin" / "python", "-m", "tools.compiler", packages, *options, PYTHONPATH=work, TMPDIR=work)
            check(venv)
        except subprocess.CalledProcessError as error:
            for file in packages.glob(f"{LIBRARY}.*"):
                file.unlink()
            if error.returncode == -signal.SIGKILL:
                return "the build was killed, probably for lack of memory"
            return "the build or its test failed; see the messages above"
    return ""


def check(venv: Path) -> None:
    """Load all modules, which also writes their bytecode, and send requests through a mesh in memory."""
    say("testing the installation")
    run(venv / "bin" / "python", "-I", "-m", "meshd.internals.bytecode")
    run(venv / "bin" / "meshd", "test", CASES, quiet=True)


def fill(venv: Path, packages: list[str], *, plain: bool) -> str:
    """Create a working environment, and return the words for its form."""
    say(f"installing meshd and its libraries in {venv}")
    run(VENV_SCRIPT, "--copy", VENV=str(venv), PYTHON=sys.executable)
    if packages:
        say(f"also installing {shlex.join(packages)} (ARGS=--with alone omits them)")
        run(VENV_SCRIPT, "--add", *packages, VENV=str(venv))
        (venv / PACKAGES_FILE).write_text(json.dumps(packages), "utf-8")
    reason = "--plain was given" if plain else compiler_problem() or add_compiled_modules(venv, available_memory(venv))
    if reason:
        check(venv)
    version = json.loads(subprocess.check_output([venv / "bin" / "meshd", "version", "--output=json"]))
    if version["compiled"]:
        return "compiled to C"
    return f"plain Python at about half the speed, because {reason or version['not_compiled_because']}"


def is_in_use(venv: Path) -> bool:
    """Whether a process runs from this environment. It still needs the files, for example to renew its certificate."""
    if not Path("/proc/self").exists():
        # On macOS, the command line does not name the environment.
        return b"/bin/meshd " in subprocess.check_output(["ps", "-Awwo", "args="])
    for file in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if bytes(venv / "bin") in (file / "cmdline").read_bytes():
                return True
    return False


class Prefix:
    """The files of meshd below a directory such as ``~/.local``."""

    def __init__(self, directory: Path) -> None:
        self.command = directory / "bin" / "meshd"
        self.environments = (directory / "lib" / "meshd").resolve()

    @property
    def _venv(self) -> Path:
        return self.command.resolve().parent.parent

    def _owns_command(self) -> bool:
        return self._venv.parent == self.environments and self._venv.name.startswith(VENV_PREFIX)

    def added_packages(self) -> list[str]:
        """The value of ``--with`` in the current installation. Python filters still need them after an upgrade."""
        file = self._venv / PACKAGES_FILE
        return json.loads(file.read_text("utf-8")) if self._owns_command() and file.exists() else []

    def _backup_path(self) -> Path:
        paths = (self.command.with_suffix(f".old{number or ''}") for number in count())
        return next(each for each in paths if not os.path.lexists(each))

    @contextmanager
    def _changing(self) -> Iterator[None]:
        """Exclude other runs, and finally remove the environments that nobody needs."""
        self.environments.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(self.environments, os.O_RDONLY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(descriptor)
            raise SystemExit(f"meshd: another installation in {self.environments} is running") from None
        except OSError:
            pass  # NFS cannot lock a directory.
        try:
            yield
        finally:
            for venv in set(self.environments.glob(f"{VENV_PREFIX}*")) - {self._venv}:
                if is_in_use(venv):
                    say(f"running processes use the old installation {venv}; a later run removes it")
                else:
                    shutil.rmtree(venv, ignore_errors=True)
            with suppress(OSError):
                self.environments.rmdir()
            os.close(descriptor)

    def install(self, fill: Callable[[Path], str]) -> str:
        """Let a function create a new environment, link the command to it, and return the function's result."""
        self.command.parent.mkdir(parents=True, exist_ok=True)
        with self._changing(), TemporaryDirectory(prefix=".meshd-", dir=self.command.parent) as work:
            venv = self.environments / f"{VENV_PREFIX}{os.urandom(4).hex()}"
            form = fill(venv)
            link = Path(work, "meshd")
            link.symlink_to(venv / "bin" / "meshd")
            if (self._venv / "pipx_metadata.json").exists():
                say(f"replacing pipx's command; `pipx uninstall {self._venv.name}` frees its space")
            elif self.command.exists() and not self._owns_command():
                say(f"the previous command is now {self.command.replace(self._backup_path())}")
            link.replace(self.command)
        return form

    def uninstall(self) -> None:
        """Remove what ``install`` has created."""
        with self._changing():
            if self._owns_command():
                self.command.unlink()
                say(f"removed {self.command}; your configuration and state remain")
            else:
                say(f"`make install` has installed no {self.command}")


def path_hint(command: Path) -> str:
    """What the user must do so that the shell finds this command; "" if it does."""
    found = shutil.which(command.name)
    if found and command.samefile(found):
        return ""
    problem = f"{found} comes first in PATH" if found else f"{command.parent} is not in PATH"
    line = f'export PATH={shlex.quote(str(command.parent))}:"$PATH"'
    return f"{problem}. Run this line, and add it to your shell's profile:\n    {line}"


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(prog="make install ARGS=", description="PREFIX replaces ~/.local.")
    parser.add_argument("--plain", action="store_true", help="do not compile the request path")
    parser.add_argument("--with", dest="packages", nargs="*", help="further Python packages; upgrades keep them")
    parser.add_argument("--uninstall", action="store_true", help="remove the installation")
    options = parser.parse_args()
    prefix = Prefix(Path(os.environ.get("PREFIX") or "~/.local").expanduser().absolute())
    # pip would omit libraries, gcc would look for the job server of make, and each start would compile modules again.
    for name in ("PYTHONPATH", "MAKEFLAGS", "PYTHONDONTWRITEBYTECODE"):
        os.environ.pop(name, None)
    for number in STOP_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    try:
        if options.uninstall:
            prefix.uninstall()
            return
        packages = prefix.added_packages() if options.packages is None else options.packages
        form = prefix.install(lambda venv: fill(venv, packages, plain=options.plain))
    except KeyboardInterrupt:
        sys.exit("meshd: interrupted")
    except (OSError, subprocess.CalledProcessError) as error:
        problem = error if isinstance(error, OSError) else "see the messages above"
        sys.exit(f"meshd: failed, and {prefix.command} is unchanged: {problem}")
    if hint := path_hint(prefix.command):
        say(hint)
    say(f"installed {prefix.command}: {form}")


if __name__ == "__main__":
    main()
