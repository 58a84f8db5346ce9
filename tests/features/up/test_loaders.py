"""Real loaders of ``.env`` files see the same values alone and under `meshd up`.

Each program in ``loaders/`` reads a JSON list of directories with their environments. For each, it prints the
environment after the loader has run, or null if the loader rejects the files.
"""

import json
import os
import random
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from meshd.features.up.files import read_variables
from meshd.features.up.project import Project
from tests.support.seeds import more_seeds
from tests.support.system.paths import CACHE
from tests.support.system.programs import PATIENCE, environment, finished, output_of

pytestmark = pytest.mark.slow

PROGRAMS = Path(__file__).with_name("loaders")
MODULES = CACHE / "vite/node_modules"
NODE = ("node", "--max-old-space-size=256")
"""Vite expands some values without an end."""
LOADERS = {
    "laravel": ["php", f"{PROGRAMS}/laravel.php"],
    "vite": [*NODE, f"{PROGRAMS}/node.mjs", "vite", str(MODULES)],
    "next": [*NODE, f"{PROGRAMS}/node.mjs", "next", str(MODULES)],
    "rails": ["ruby", f"{PROGRAMS}/rails.rb"],
    "python": [sys.executable, f"{PROGRAMS}/python.py"],
}
PIECES = (*"aan1 \t#$$\\'\"`{}=:-é", "\\n", "\\\\", "\\$", " #", "${B}", "${B}", "${SET}", "${UNSET}", "$B", "$(true)")
FILES = {
    ".env": r"""APP_ENV=local
NODE_ENV=development
V_PLAIN=a
export V_DERIVED="${V_PLAIN} b" # a comment
V_DATABASE=development
V_URL=db/${V_DATABASE}
V_MODE=a
V_PASSWORD='k9${x}Tq'
V_COLOUR=a#b
V_KEY="a\tb"
""",
    ".env.local": "# This file is only for one developer.\n",
    ".env.development": "V_MODE=b\n",
    ".env.test": "V_DATABASE=test\n",
    "phpunit.xml": '<phpunit><php><env name="V_PLAIN" value="for-phpunit"/></php></phpunit>',
    "LaravelTest.php": f"""<?php
require '{PROGRAMS}/laravel.php';
class LaravelTest extends PHPUnit\\Framework\\TestCase {{
    function testEnvironment() {{ $this->assertIsInt(file_put_contents('phpunit.json', json_encode(load(__DIR__)))); }}
}}""",
    "package.json": '{"jest": {"transform": {}}}',
    "env.test.js": 'test("env", () => require("fs").writeFileSync("jest.json", JSON.stringify({...process.env})));',
}


@pytest.fixture(autouse=True)
def loaders():
    paths = ("/usr/share/php/Illuminate/Foundation", MODULES / "vite", MODULES / "jest", MODULES / "@next/env")
    if not all(map(shutil.which, ("phpunit", "node", "ruby"))) or not all(map(os.path.exists, paths)):
        pytest.skip("needs Laravel, PHPUnit, Jest, Vite, @next/env and ruby-dotenv, which .ci/install installs")


def generate_value(chance: random.Random) -> str:
    quote = chance.choice(("", "", "'", '"'))
    text = "".join(chance.choices(PIECES, k=chance.randrange(5)))
    # Debian's old ruby-dotenv takes a quote in a comment for the end of the value.
    if "#" in text and re.search("['\"].*#.*['\"]", quote + text + quote) and re.search("['\"]", text):
        return generate_value(chance)
    return chance.choice(("", "", " ")) + quote + text + quote + chance.choice(("", "", "", " ", " # a comment"))


@pytest.mark.parametrize("seed", [0, *more_seeds()])
def test_generated_values(seed, tmp_path):
    chance, shell = random.Random(seed), {"SET": "shell", "PATH": os.defpath}
    cases, texts, count = [], [], 0
    for number in range(300):
        directory = tmp_path / str(number)
        directory.mkdir()
        first = chance.choice(("b", generate_value(chance).replace("B", "SET")))
        texts.append(f"B={first}\n{chance.choice(('', 'export '))}A={generate_value(chance)}\n")
        (directory / ".env").write_text(texts[-1])
        given = read_variables(Project({}, 0, 0, str(directory)), shell).values
        cases += [(str(directory), shell), (str(directory), {**shell, **given})]
        count += "A" in given
    assert count > 50
    differences = []
    for name, command in LOADERS.items():
        lines = output_of(command, input=json.dumps(cases), timeout=PATIENCE).splitlines()
        results = [[(json.loads(line) or {}).get(key) for key in "BA"] for line in lines]
        assert sum(None not in result for result in results) > 200
        for text, alone, in_mesh in zip(texts, results[::2], results[1::2], strict=True):
            # A loader that rejects or skips a line has no value to compare.
            if None not in alone and alone != in_mesh:
                differences.append(f"{name}: {text!r} gives {alone} alone, and {in_mesh} under meshd")
    assert not differences, "\n".join(differences)


def test_the_lines_and_the_command_of_a_project(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    given = "import json, os; print(json.dumps([[os.getcwd(), dict(os.environ)]]))"
    commands = {
        name: f"{shlex.join([sys.executable, '-c', given])} | {shlex.join(each)}" for name, each in LOADERS.items()
    }
    servers = "; ".join(f"{command} >{name}.json" for name, command in commands.items())
    tests = "; ".join(f"{command} >{name}-test.json" for name, command in commands.items())
    tests = f"phpunit LaravelTest.php; {MODULES}/.bin/jest -i; export NODE_ENV=test RAILS_ENV=test; {tests}"

    def take_results() -> dict[str, dict[str, str]]:
        results = {}
        for name in ("phpunit", "jest", *LOADERS, *(f"{name}-test" for name in LOADERS)):
            seen = json.loads((tmp_path / f"{name}.json").read_text())
            (tmp_path / f"{name}.json").unlink()
            results[name] = {key: value for key, value in seen.items() if key.startswith("V_")}
            if name == "jest":
                results[name]["NODE_ENV"] = seen["NODE_ENV"]
        return results

    output_of(["sh", "-ec", f"{servers}; {tests}"], cwd=tmp_path, env=environment(tmp_path))
    alone = take_results()
    assert (alone["phpunit"]["V_PLAIN"], alone["jest"]) == ("for-phpunit", {"NODE_ENV": "test"})
    assert (alone["next"]["V_MODE"], alone["rails-test"]["V_URL"]) == ("b", "db/test")

    # The command waits for this line.
    (tmp_path / "Procfile").write_text(f'release: test "$V_DERIVED" = "a b" || exit; {servers}\nweb: sleep 600\n')
    code, text = finished(tmp_path, "up", "--port", "127.0.0.1:0", "--", "sh", "-ec", tests)
    assert (code, "V_DATABASE (also in .env.test)" in text) == (0, True), text
    assert take_results() == alone
