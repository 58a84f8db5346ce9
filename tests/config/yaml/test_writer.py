"""Whatever meshd writes keeps its values: for meshd, kubectl and Compose."""

import itertools
import json
import shutil
import subprocess

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.cli.inject.manifests import inject_files
from meshd.config.yaml.flow import flow_yaml
from meshd.config.yaml.legacy import read_yaml_1_1
from meshd.config.yaml.nodes import to_node, write_node
from meshd.config.yaml.parser import parse, read_value
from meshd.config.yaml.scalars import WORDS
from meshd.config.yaml.writer import to_yaml
from meshd.control.kubernetes.injection.pod import Sidecar
from meshd.errors import ConfigError

SPELLINGS = [
    *WORDS,
    *("08", "0644", "1234e56", "12:30", "0o17", "0X1f", "1_0", "1.10", "-.5", "2001-1-2", "2001-01-02T03:04:05Z"),
    *("=", "1e999", "0x" + "f" * 40, "0" + "7" * 30, "._5", "wait...", "é😀"),
]
TEXTS = [
    *SPELLINGS,
    *("<<", ".inf", "1" * 70, "0b-1", "---", "a\n---\nb", "a\n...\n", " a\nb", "a\n\n", "\n", "\ta\n", "a\r\n", "%a"),
    *("a\x85b", "a\u2028b\n", "\ufeffa", "a: b", "a #b", "\\ud83d\\ude00", "\x7f\U000e0001", "a  b " * 40, "{{ a }}"),
]
SAMPLE = [*TEXTS, *map("".join, itertools.product("018_.-+eExob:", repeat=3))]
STRINGS = st.sampled_from(TEXTS) | st.text("018_.-+exob: \n", max_size=6) | st.text(max_size=20)
NUMBERS = st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False, allow_infinity=False)
VALUES = st.recursive(
    STRINGS | NUMBERS | st.booleans() | st.none(),
    lambda values: st.lists(values) | st.dictionaries(STRINGS, values),
    max_leaves=8,
)
WRITERS = {
    "block": to_yaml,
    "ascii": lambda value: to_yaml(value, ascii_only=True),
    "flow": lambda value: f"---\n{flow_yaml(value)}\n",
    "nodes": lambda value: write_node(to_node(value)),
}
LENIENT = [
    ("{a: 1, a: 2}", {"a": 2}),
    ("[!!str 1, !!int '2', !!float 3, !!binary YQ==, !other 4, !!map {}]", ["1", 2, 3, "a", "4", {}]),
    ("{a: 1, <<: [{a: 2, b: 2, c: 2}, {b: 3}], c: 4}", {"a": 2, "b": 2, "c": 4}),
    ("[{&k a: 1}, {*k : *k}]", [{"a": 1}, {"a": "a"}]),
]
needs_kubectl = pytest.mark.skipif(not shutil.which("kubectl"), reason="kubectl is not installed")


def assert_round_trip(value):
    # In Python, 1 equals True and 1.0.
    for write in WRITERS.values():
        assert repr([tree.value for tree in parse(write(value)).trees]) == repr([value])
    assert repr(read_yaml_1_1(to_yaml(value), "backup")) == repr(value)


def test_texts_stay_texts():
    assert_round_trip({text: text for text in TEXTS})


@pytest.mark.slow
@settings(max_examples=2000)
@given(st.dictionaries(STRINGS, VALUES, max_size=3))
def test_meshd_reads_what_it_writes(value):
    assert_round_trip(value)


@pytest.mark.parametrize("text", ["10.0.0.1", "5s", "100m", "wait...", "😀"])
def test_usual_texts_have_no_quotes(text):
    assert to_yaml(text) == f"{text}\n"


def test_an_undecodable_filename_is_escaped():
    assert to_yaml("\udcff") == '"\\uDCFF"\n'


@pytest.mark.parametrize(("text", "value"), LENIENT)
def test_manifests_may_have_what_kubectl_accepts(text, value):
    assert read_value(text) == value


@pytest.mark.parametrize("text", ["!!int a", "!!bool 1", "!!binary a", "!!binary /w==", "a\n---\nb", "[", "&a [*a]"])
def test_invalid_values_are_errors(text):
    with pytest.raises(ConfigError):
        read_value(text)


def run(directory, text, *command):
    output = subprocess.check_output(command, input=text.encode(), cwd=directory, env={"HOME": str(directory)})
    return json.loads(output)


def read_with_kubectl(directory, text):
    return run(directory, text, shutil.which("kubectl"), "label", "--local", "-f", "-", "a=b", "-o", "json")["data"]


@pytest.mark.slow
@needs_kubectl
@pytest.mark.parametrize("writer", ["block", "ascii", "flow"])
def test_kubectl_reads_the_same_values(tmp_path, writer):
    data = {text: text for text in SAMPLE}
    resource = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data}
    assert read_with_kubectl(tmp_path, WRITERS[writer](resource)) == data


@pytest.mark.slow
@needs_kubectl
def test_inject_changes_no_value_for_kubectl(tmp_path):
    plain = [text for text in SAMPLE[len(TEXTS) :] if not text.endswith(":")]
    items = [*SPELLINGS, *plain, *map(flow_yaml, TEXTS), *dict(LENIENT)]
    text = "apiVersion: a.test/v1\nkind: A\nmetadata: {name: a}\ndata:\n" + "".join(f"- {item}\n" for item in items)
    (tmp_path / "a.yaml").write_text(text)
    injected = "".join(
        inject_files([tmp_path / "a.yaml"], Sidecar("meshd:1", "https://control.test", "pin"), warn=pytest.fail)
    )
    assert read_with_kubectl(tmp_path, injected) == read_with_kubectl(tmp_path, text)


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("docker-compose"), reason="Compose is not installed")
@pytest.mark.parametrize("writer", ["block", "flow"])
def test_compose_reads_the_same_values(tmp_path, writer):
    services = {name: {"image": "a"} for name in ("y", "08", "1e3", "null", "2001-1-2")}
    services["y"]["command"] = SAMPLE
    text = WRITERS[writer]({"name": "a", "services": services})
    found = run(tmp_path, text, shutil.which("docker-compose"), "-f", "-", "config", "--format", "json")["services"]
    assert (found.keys(), found["y"]["command"]) == (services.keys(), SAMPLE)
