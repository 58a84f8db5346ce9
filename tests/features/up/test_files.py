"""A Procfile and a .env file give the same result however they are saved, or an error with its line."""

import os
import re
import threading
from pathlib import Path

import pytest

from meshd.config.documents.directory import DirectoryStore
from meshd.config.yaml.loader import Loader
from meshd.errors import ConfigError, StartError
from meshd.features.up.dotenv import Variables
from meshd.features.up.files import MAX_FILE_SIZE, check_store, find_procfile, read_pipes, read_procfile, read_variables
from meshd.features.up.procfile import Entry
from meshd.features.up.project import Project

SAVED = {
    "plain": str.encode,
    "no final newline": lambda text: text.rstrip("\n").encode(),
    "BOM and CRLF": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "UTF-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def saved(name: str, content: bytes) -> Path:
    Path(name).write_bytes(content)
    return Path(name)


@pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)
def test_a_procfile(save):
    text = "web: A=b:c npm run dev # é\n\n  # a comment\n\tCss_Watch :\tyarn css  \napi:./api\n"
    entries = read_procfile(saved("Procfile", save(text)))
    assert entries == (Entry("web", "A=b:c npm run dev # é"), Entry("Css_Watch", "yarn css"), Entry("api", "./api"))
    assert [entry.service for entry in entries] == ["web", "css-watch", "api"]


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        (b"npm run dev", "expected NAME: COMMAND"),
        (b"npm run dev:api", "expected NAME: COMMAND"),
        (b": ./api", "expected NAME: COMMAND"),
        (b"api.v2: ./api", "'api.v2' is not a valid name"),
        (b"_: ./api", "'_' is not a valid name"),
        (b"a" * 64 + b": ./api", "is not a valid name: use up to 63"),
        (b"123: ./api", "add a letter"),
        (b"api:", "api has no command"),
        (b"api: # ./api", "api has no command"),
        (b"api: ./api \\\n  --port 1", "cannot continue on the next line"),
        ("api: npm\xa0start".encode(), "no-break space"),
        (b"WEB: ./api", "line 1 already defines the service web"),
        (b"api: echo \xe9", "save it as UTF-8"),
        (b"api: echo \0", "NUL"),
    ],
)
def test_an_invalid_line_of_a_procfile(line, problem):
    with pytest.raises(ConfigError, match=f"^Procfile:3: .*{re.escape(problem)}"):
        read_procfile(saved("Procfile", b"web: ./web\n\n" + line))


@pytest.mark.parametrize(
    ("content", "problem"), [(b"# web: x\n", "no process"), (b"#" * (MAX_FILE_SIZE + 1), "larger")]
)
def test_a_file_that_is_no_procfile(content, problem):
    with pytest.raises(ConfigError, match=problem):
        read_procfile(saved("Procfile", content))


def test_the_procfile_for_development_comes_first():
    with pytest.raises(StartError, match=r"has no Procfile.*\n\n  web: .*\n  api: "):
        find_procfile()
    assert saved("Procfile", b"") == find_procfile()
    assert saved("Procfile.dev", b"") == find_procfile()


def variables_of(*named: str, for_tests: bool = False):
    project = Project({}, 0, 0, env_files=named, piped=read_pipes(named, lambda _: None))
    return read_variables(project, {}, for_tests=for_tests)


@pytest.mark.parametrize(
    ("names", "winner"),
    [
        (".env", ".env"),
        (".env .env.local", ".env.local"),
        (".env .env.production .env.example .envrc", ".env"),
        (".env .env.development", None),
        (".env.local .env.development.local", None),
        (".env .env.dev", None),
        (".env .env.local .env.test", None),
        (".env .env.testing", None),
    ],
)
def test_which_file_applies(names, winner):
    for name in names.split():
        saved(name, f"A={name}".encode())
    variables = variables_of()
    assert variables.values == ({"A": winner} if winner else {})
    assert (f"A (also in {name})" in "".join(variables.notes)) == (winner is None)
    assert variables_of(for_tests=True) == Variables({}, ())


@pytest.mark.parametrize("for_tests", [False, True])
def test_named_files_apply_to_all_processes(for_tests):
    for name in (".env", ".env.local", ".env.test", "ci"):
        saved(name, f"A={name}".encode())
    assert variables_of(".env", "ci", for_tests=for_tests) == Variables({"A": "ci"}, ())
    assert variables_of(".env", "ci", ".env", for_tests=for_tests).values == {"A": ".env"}


def test_the_command_hears_of_values_that_were_written_for_meshd():
    saved(".env", b"A=1\nURL=${MESH_API_URL:-none}")
    note = "the command gets no value from a file, so it must load URL itself"
    assert variables_of(for_tests=True) == Variables({}, (note,))


@pytest.mark.parametrize("save", [*SAVED.values(), lambda text: b"# caf\xe9 \0\n" + text.encode()])
def test_a_file_for_tests_counts_however_it_is_saved(save):
    saved(".env", b"A=1\nB=1\nC=1")
    saved(".env.test", save("A=2\n# B=2\nexport C = 2\n"))
    Path(".env.dev").mkdir()
    assert variables_of().values == {"B": "1"}


def test_no_variable_makes_laravel_read_another_file():
    saved(".env", b"APP_ENV=local")
    assert variables_of() == Variables({"APP_ENV": "local"}, ())
    saved(".env.local", b"A=1")
    variables = variables_of()
    assert (variables.values, "APP_ENV" in variables.notes[0]) == ({"A": "1"}, True)


@pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)
def test_variables(save):
    text = r"""PLAIN=old
# a comment
export PLAIN = two words  # a comment
export PLAIN
EMPTY=
COMMENTED= # nothing
URL=postgres://u:p$HOME#x@localhost/db?a=b
SINGLE='a\n "b" # c'
DOUBLE="a\n\"b\" \d $HOME" # a comment
KEY="first
second"
JSON={"a": "b"}
"""
    saved("first", b"URL=old")
    saved(".env", save(text))
    assert variables_of("first", ".env").values == {
        "PLAIN": "two words",
        "EMPTY": "",
        "COMMENTED": "",
        "URL": "postgres://u:p$HOME#x@localhost/db?a=b",
        "SINGLE": 'a\\n "b" # c',
        "DOUBLE": 'a\n"b" \\d $HOME',
        "KEY": "first\nsecond",
        "JSON": '{"a": "b"}',
    }


def test_a_python_environment_is_no_env_file_but_a_named_file_must_exist():
    Path(".env").mkdir()
    assert variables_of().values == {}
    with pytest.raises(ConfigError, match=r"^\.env\.ci: the file is unreadable"):
        variables_of(".env.ci")


def test_a_pipe_is_read_once_and_other_files_each_time():
    os.mkfifo(".env")
    writer = threading.Thread(target=saved, args=(".env", b"TOKEN=secret"), daemon=True)
    writer.start()
    project = Project({}, 0, 0, piped=read_pipes((), lambda _: None))
    saved(".env.local", b"LATER=1")
    assert read_variables(project, {}).values == {"TOKEN": "secret", "LATER": "1"}


def test_a_missing_store_is_empty_but_a_link_without_a_target_is_not():
    store = DirectoryStore(["mesh"], Loader(), wall_clock=lambda: 0.0, optional=True)
    check_store()
    assert store.read().findings == ()
    Path("mesh").symlink_to("nowhere")
    assert store.read().uncertain
    with pytest.raises(StartError, match="not a directory"):
        check_store()
