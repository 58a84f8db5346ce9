"""The advice after a failure names what has changed."""

import pytest

from meshd.features.rollouts.deploy.advice import describe_undo
from tests.support.fakes.deployments import replica, service

ADVICE = {"name": "change it back to v1", "image": "`docker tag v1 v1`", "settings": "the new settings"}


@pytest.mark.parametrize(
    ("image", "new", "changes"),
    [
        ("v2", replica(tag="v2"), {"name"}),
        ("v2", None, {"name"}),
        ("v1", replica(Image="rebuilt"), {"image"}),
        ("v1", replica(tag="edited", Image="v1"), {"settings"}),
        ("v1", replica(tag="edited", Image="rebuilt"), {"image", "settings"}),
        ("v1", replica(), set()),
        ("v1", None, set()),
    ],
)
def test_how_to_undo_a_change(image, new, changes):
    text = describe_undo(service(image=image), replica(), new)
    assert {change for change, advice in ADVICE.items() if advice in text} == changes
    assert bool(text) == bool(changes)


def test_a_built_image_is_built_again():
    built = service(image="v1", build={"context": "."})
    assert "`docker compose build`" in describe_undo(built, replica(), replica(Image="rebuilt"))
