"""A process gets only the values that its own loader would choose."""

import pytest

from meshd.errors import ConfigError
from meshd.features.up.dotenv import Variables, choose_variables, parse_dotenv, rankings


def chosen(texts: dict[str, str], *named: str, for_tests: bool = False, **environ: str) -> Variables:
    files = {name: parse_dotenv(text, name) for name, text in texts.items()}
    return choose_variables(files, rankings(named, for_tests=for_tests), environ)


@pytest.mark.parametrize(
    ("names", "development", "tests"),
    [
        (".env", ".env", ".env"),
        (".env .env.local", ".env.local", None),
        (".env.local", ".env.local", None),
        (".env .env.development", ".env.development", ".env"),
        (".env .env.local .env.development", None, None),
        (".env.local .env.development .env.development.local", ".env.development.local", None),
        (".env .env.local .env.test", ".env.local", ".env.test"),
        (".env .env.test .env.test.local", ".env", ".env.test.local"),
        (".env .env.production .env.example", ".env", ".env"),
    ],
)
def test_the_ranks_of_files(names, development, tests):
    texts = {name: f"A={name}" for name in names.split()}
    texts[".env"] = texts.get(".env", "") + "\nDERIVED=${A}"
    for for_tests, file in ((False, development), (True, tests)):
        variables = chosen(texts, for_tests=for_tests)
        assert variables.values == ({"A": file, "DERIVED": file} if file else {})
        assert ("does not set" in "".join(variables.notes)) == (file is None)
        assert chosen(texts, for_tests=for_tests, A="shell") == Variables({"DERIVED": "shell"}, ())


def test_named_files_replace_the_usual_ones_except_those_for_tests():
    texts = {name: f"A={name}" for name in (".env", ".env.local", ".env.test", "ci")}
    assert chosen(texts, "ci", ".env").values == {"A": ".env"}
    assert chosen(texts, "ci", for_tests=True).values == {"A": ".env.test"}
    assert chosen(texts, ".env.test", "ci", for_tests=True).values == {"A": "ci"}


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('A="db:${MESH_DB_PORT}/x"', "db:21100/x"),
        ("A=${MESH_DB_PORT:-5432} ${MISSING:-1}${MISSING}", "21100 1"),
        ("A=${B}\nB=${C}\nC=1", "1"),
        ("A=a\nA=${A}b", "ab"),
        ("A=${A:-default}", "default"),
        ("A=a${B}\nB=b${A}", "ab"),
        ("A=pa$$w$HOME$", "pa$$w$HOME$"),
    ],
)
def test_references(text, value):
    variables = chosen({".env": text}, MESH_DB_PORT="21100", HOME="/home")
    assert (variables.values["A"], variables.notes) == (value, ())


def test_a_reference_without_braces_stays_and_gets_a_note():
    variables = chosen({".env": "A=$B/x\nB=1"})
    assert variables.values["A"] == "$B/x"
    assert variables.notes == ("$NAME stays as typed in A: to insert a variable, write ${NAME}",)


@pytest.mark.parametrize(
    "line", ['DB="{"secret": 5}"', "DB='a'secret", 'export DB="secret', "DB: secret", r"DB=\$secret"]
)
def test_an_unreadable_line_is_skipped_and_still_hides_the_lower_value(line):
    texts = {".env": "DB=development\nURL=${DB}", ".env.test": f"2FA=1\n\n{line}\nLAST=1"}
    variables = chosen(texts, for_tests=True)
    assert variables.values == {"2FA": "1", "LAST": "1"}
    (note,) = variables.notes
    assert note.startswith(".env.test:3: ")
    assert "secret" not in note


@pytest.mark.parametrize(
    "text",
    [
        "".join(f"A{number}=${{A{number + 1}}}\n" for number in range(200)),
        "".join(f"A{number}=x${{A{number + 1}}}${{A{number + 1}}}\n" for number in range(40)),
        f"A={'x' * 50_000}\n" + "".join(f"A{number}=${{A}}\n" for number in range(30)),
    ],
    ids=["deep", "large", "many"],
)
def test_references_are_bounded(text):
    with pytest.raises(ConfigError, match=r"^\.env:\d+: .*references"):
        chosen({".env": text})
