"""Which changes of a directory count as its loss."""

import pytest

from meshd.config.documents.directory import Tree
from meshd.control.sources.volumes import Volume, find_losses

STORE = "/meshd-test/store"
MOUNTED, LINKED, NEW = Volume("1", STORE, STORE), Volume("1", "/meshd-test/v1", "/"), Volume("2", STORE, "/")
IN_FORCE = [("a", f"{STORE}/a.yaml"), ("b", f"{STORE}/b.yaml")]


@pytest.mark.parametrize(
    ("old", "new", "file", "present", "is_lost"),
    [
        (LINKED, NEW, "c.yaml", [], False),
        (LINKED, NEW, "", [], True),
        (MOUNTED, NEW, "a.yaml", ["a"], True),
        (MOUNTED, None, "a.yaml", ["a"], True),
        (MOUNTED, MOUNTED, "", [], False),
        (Volume(), NEW, "c.yaml", [], True),
        (Volume(), NEW, "c.yaml", ["a"], False),
        (Volume(), None, "a.yaml", [], False),
    ],
)
def test_a_replaced_directory(old, new, file, present, is_lost):
    paths = ["/meshd-test/other.yaml", *([f"{STORE}/{file}"] if file else [])]
    tree = Tree(files=dict.fromkeys(paths), directories={STORE: (0, 0)})
    assert bool(find_losses({STORE: old}, {STORE: new}, tree, IN_FORCE, present)) == is_lost


@pytest.mark.parametrize(
    ("old", "present", "is_lost"), [(MOUNTED, ["a"], True), (MOUNTED, ["a", "b"], False), (LINKED, [], False)]
)
def test_a_missing_directory(old, present, is_lost):
    assert bool(find_losses({"/meshd-test/empty": old, STORE: old}, {}, Tree(), IN_FORCE, present)) == is_lost


def test_a_volume_without_resources_is_never_lost():
    assert not find_losses({STORE: MOUNTED}, {}, Tree(), [("a", "/meshd-test/other.yaml")], [])
