"""Resources as text and as plain data, and without secret values."""

from __future__ import annotations

import pytest

from meshd.config.documents.text import (
    LAST_APPLIED,
    WrittenResource,
    as_object,
    is_hidden,
    read_written,
    without_secrets,
)
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.writer import to_yaml
from tests.support.builders.documents import load_paths
from tests.support.counting import counting_lines
from tests.support.system.paths import EXAMPLES

BLOCK = """\
# Of the shop.
apiVersion: networking.istio.io/v1
kind: VirtualService  # why
metadata:
  name: reviews
spec:
  hosts: [reviews]
"""
FLOW = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews, labels: {a: b}}  # short
spec: {hosts: [reviews]}
"""
JSON = '{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}}\n'


def written(text: str, namespace: str = "default") -> tuple[WrittenResource, ...]:
    return read_written(Loader(namespace=namespace), text, "x.yaml")[0]


def test_each_object_has_its_own_text_and_place() -> None:
    first, second, third = written(f"---\n{BLOCK}---\n{FLOW}---\n{JSON}")
    assert (first.text, second.text, third.text) == (BLOCK, FLOW, JSON)
    assert [each.origin.line for each in (first, second, third)] == [3, 10, 15]
    assert str(third.key) == "Service default/web"


def test_an_object_of_a_list_is_written_by_itself() -> None:
    (one,) = written('{"apiVersion": "v1", "kind": "List", "items": [' + JSON + "]}")
    assert one.text.startswith("apiVersion: v1\nkind: Service\nmetadata:\n  name: web\n")


@pytest.mark.parametrize("text", [BLOCK, FLOW, JSON])
def test_a_field_of_the_metadata_comes_and_goes_and_comments_stay(text: str) -> None:
    (one,) = written(text, "shop")
    (settled,) = written(one.with_metadata("namespace", "shop"))
    assert str(settled.key).endswith(f"shop/{one.key.name}")
    assert settled.text.count("#") == text.count("#")
    assert settled.content == one.content
    (stamped,) = written(settled.with_metadata("resourceVersion", one.stamp))
    assert stamped.seen == stamped.stamp == one.stamp
    assert stamped.with_metadata("resourceVersion", "") == settled.text


@pytest.mark.parametrize(
    ("metadata", "parses"),
    [
        ("  name: a\n  namespace: b\n", False),
        ("    namespace: b\n    name: a  # why\n", False),
        ("  labels:\n    name: b\n  name: a\n", True),
        ("  resourceVersion: '1'\n  name: a\n", True),
        ("  name: a\n  resourceVersion: old\n", True),
        ('  uid: "a\n  name: b"\n  name: a\n', True),
    ],
)
def test_a_plain_text_is_stamped_without_parsing(metadata: str, parses: bool) -> None:
    (one,) = written(f"# Of the shop.\napiVersion: v1\nkind: ConfigMap\nmetadata:\n{metadata}data:\n  name: c\n")
    with counting_lines() as lines:
        text = one.with_metadata("resourceVersion", one.stamp)
    assert any("config/yaml" in file for file, _ in lines) == parses
    assert text.replace(one.stamp, "other") == one.with_metadata("resourceVersion", "other")


def test_a_text_that_cannot_be_edited_is_written_anew() -> None:
    text = BLOCK.replace("metadata:\n  name: reviews", "metadata:\n  ? name\n  : reviews")
    (one,) = written(text, "shop")
    (settled,) = written(one.with_metadata("namespace", "shop"))
    assert settled.content == one.content


def test_a_stamp_is_of_what_is_said_and_not_of_how() -> None:
    one, other = written(f"{BLOCK}---\n{FLOW}".replace(", labels: {a: b}", ""))
    assert one.stamp == other.stamp
    (another,) = written(FLOW)
    assert another.stamp != one.stamp
    (of_a_cluster,) = written(BLOCK.replace("  name: reviews", '  name: reviews\n  resourceVersion: "815"\n  uid: a-b'))
    assert (of_a_cluster.seen, of_a_cluster.stamp) == ("", one.stamp)


def test_text_of_several_lines_stays_readable() -> None:
    assert to_yaml({"mesh": "a: 1\nb: 2\n"}) == "mesh: |\n  a: 1\n  b: 2\n"


SECRET = {
    "kind": "Secret",
    "metadata": {"name": "web", "annotations": {LAST_APPLIED: '{"data": {"tls.key": "c2VjcmV0"}}', "of": "web"}},
    "data": {"tls.key": "c2VjcmV0", "tls.crt": "Y2VydA=="},
    "stringData": {"password": "secret"},
}


def test_values_are_hidden_and_names_are_not() -> None:
    shown = without_secrets(SECRET)
    assert "c2VjcmV0" not in str(shown)
    assert "secret" not in str(shown)
    assert shown["data"] == {"tls.key": "(hidden)", "tls.crt": "(hidden)"}
    assert shown["metadata"]["annotations"] == {"of": "web"}
    assert is_hidden(shown)
    assert not is_hidden(SECRET)


def test_a_change_can_be_seen() -> None:
    after = {**SECRET, "data": {"tls.key": "bmV3", "tls.crt": "Y2VydA=="}}
    assert without_secrets(after, SECRET)["data"] == {"tls.key": "(hidden, changed)", "tls.crt": "(hidden)"}


def test_what_is_no_secret_stays() -> None:
    service = {"kind": "Service", "metadata": {"name": "web"}}
    assert without_secrets(service) is service
    assert not is_hidden(service)
    assert without_secrets({"kind": "Secret", "data": "broken"})["data"] == "(hidden)"


@pytest.mark.slow
def test_every_example_is_the_same_when_it_is_read_again() -> None:
    documents, _ = load_paths([EXAMPLES])
    assert len(documents) > 20
    for document in documents:
        (again,) = Loader().load(to_yaml(as_object(document)), "again")
        assert again.document is not None, (str(document), again.problems)
        assert again.document.resource == document.resource
        assert (again.document.key, again.document.labels) == (document.key, document.labels)


@pytest.mark.parametrize(
    ("old", "new", "changed"), [("AB", "AA", [1]), ("BA", "AA", [0]), ("AB", "BA", []), ("AB", "CAB", [0])]
)
def test_a_repeated_key_is_a_change(old: str, new: str, changed: list[int]) -> None:
    before, after = ({"key": "request.headers[x-api-key]", "values": list(keys)} for keys in (old, new))
    shown = without_secrets(after, before)["values"]
    assert [index for index, mask in enumerate(shown) if mask == "(hidden, changed)"] == changed


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        ("ConfigMap", "file: FILE\nextensionProviders:\n- headers: [{name: a, value: KEY}, {name: b, value: same}]\n"),
        ("Adapter", '{"file": "FILE", "token": "KEY", "password": "same"}'),
        ("Adapter", "https://shop.test/FILE?token=KEY"),
        ("Adapter", 'open("FILE")\nlocal token = "KEY"\n'),
    ],
)
def test_only_a_changed_secret_within_a_text_is_marked(kind: str, text: str) -> None:
    def resource(file: str, key: str) -> dict[str, object]:
        return {"kind": kind, "data": {"mesh": text.replace("FILE", file).replace("KEY", key)}}

    before = resource("one", "hushold")
    for key, expected in (("hushold", 0), ("hushnew", 1)):
        shown = str(without_secrets(resource("two", key), before))
        assert "hush" not in shown
        assert shown.count("(hidden, changed)") == expected


def test_a_mask_in_the_annotations_of_a_secret_is_recognized() -> None:
    secret = {**SECRET, "metadata": {"name": "web", "annotations": {"example.com/token": "hush"}}}
    assert is_hidden({**secret, "metadata": without_secrets(secret)["metadata"]})
