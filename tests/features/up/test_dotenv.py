"""A process gets only the values that its own loader would choose. ``test_loaders.py`` asks the real loaders."""

import pytest

from meshd.errors import ConfigError
from meshd.features.up.dotenv import Variables, choose_variables

ENVIRON = {"MESH_DB_PORT": "21100", "HOME": "/home", "EMPTY": ""}


def chosen(*texts: str, test: str = "", are_named: bool = False) -> Variables:
    files = dict(zip((".env", ".env.local"), texts, strict=False))
    return choose_variables(files, {".env.test": test}, ENVIRON, are_named=are_named)


def test_the_shell_and_a_higher_file_also_change_derived_values():
    assert chosen("HOME=a\nB=a\nC=${HOME}/${B}", "B=b") == Variables({"B": "b", "C": "/home/b"}, ())


def test_one_note_lists_all_names_that_are_left_to_the_application():
    variables = chosen("DB=a\nURL=${DB:-b}\nKEY=a#b\nHOME=a#b\nPORT=3000", test="DB=c\nOTHER=c\nPORT=3001")
    assert variables.values == {"PORT": "3000"}
    (note,) = variables.notes
    assert note.endswith(
        ": DB (also in .env.test); URL (a reference has no value, or is not ${NAME} or ${NAME:-default});"
        " KEY (loaders read the value differently)"
    )


@pytest.mark.parametrize("are_named", [False, True])
@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('A="db:${MESH_DB_PORT}/x"', "db:21100/x"),
        ("A=${MESH_DB_PORT:-5432} ${MISSING:-1}${EMPTY:-2}${EMPTY}${MISSING:-}", "21100 12"),
        ("A=${MESH_DB_PORT:-a:${MISSING}}/x", "21100/x"),
        ("A=${MISSING:-a:${OTHER:-${MESH_DB_PORT}}b}c}", "a:21100bc}"),
        ('A={"port": ${MESH_DB_PORT}}', '{"port": 21100}'),
        ("A=${B}\nB=${C}\nC=1", "1"),
        ("A=a\nA=${A}b", "ab"),
        ("A=${A:-default}", "default"),
        ("A=^a$", "^a$"),
        ("A=k9${x}Tq", None),
        ("A=${MISSING:-${OTHER}}", None),
        ("A=a${B}\nB=b${A}", None),
        ("A=$HOME/x", None),
        (r"A=\${HOME}", None),
        ("A=${HOME", None),
        ("A=${HOME:-a", None),
        ("A=${HOME-a}", None),
        ("A=${HOME:+a}", None),
        ("A=${MISSING:-{a}}", None),
        ("A=${HOME:-{a}}", None),
    ],
)
def test_a_reference_is_expanded_or_its_variable_is_not_set(text, value, are_named):
    variables = chosen(text, are_named=are_named)
    assert (variables.values.get("A"), bool(variables.notes)) == (value, value is None)


@pytest.mark.parametrize(
    ("typed", "value"),
    [
        ("'k9${x}Tq'", "k9${x}Tq"),
        ("'${HOME}'", "${HOME}"),
        ("pa$$word", "pa$$word"),
        ("$(date)", "$(date)"),
        ("a#b", "a#b"),
        ("#fff", "#fff"),
        ("`a`", "`a`"),
        (r"C:\data", r"C:\data"),
        (r'"a\nb"', "a\nb"),
        (r"'a\\b'", r"a\b"),
    ],
)
def test_only_a_named_file_sets_a_value_that_loaders_read_differently(typed, value):
    variables = chosen("A=lower", f"A={typed}")
    assert variables.values == {}
    assert variables.notes[0].endswith(": A (loaders read the value differently)")
    assert chosen(f"A={typed}", are_named=True) == Variables({"A": value}, ())


@pytest.mark.parametrize("line", ['DB="{"secret": 5}"', "DB='a'secret", 'export DB="secret', "DB: secret"])
def test_an_unreadable_line_is_skipped_and_still_hides_the_lower_value(line):
    variables = chosen("DB=lower\nURL=${DB}", f"2FA=1\n\n{line}\nLAST=1")
    assert variables.values == {"2FA": "1", "LAST": "1"}
    assert variables.notes[0].startswith(".env.local:3: ")
    assert "secret" not in "".join(variables.notes)


@pytest.mark.parametrize(
    "text",
    [
        "".join(f"A{number}=${{A{number + 1}}}\n" for number in range(200)),
        "A=" + "${B:-" * 2000,
        "".join(f"A{number}=x${{A{number + 1}}}${{A{number + 1}}}\n" for number in range(40)) + "A40=x",
        f"A={'x' * 50_000}\n" + "".join(f"A{number}=${{A}}\n" for number in range(30)),
    ],
    ids=["deep", "nested", "large", "many"],
)
def test_references_are_bounded(text):
    with pytest.raises(ConfigError, match=r"^\.env:\d+: .*references"):
        chosen(text)
