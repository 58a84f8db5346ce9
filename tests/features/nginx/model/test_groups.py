"""The division into groups does not change the result. ``compiler/test_excerpts.py`` tries random changes."""

from random import Random

import pytest

from meshd.config.documents.source import read_entries
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.loader import Loader
from meshd.features.nginx.model import groups
from meshd.features.nginx.model.conversion import served_names
from tests.support.builders.random_mesh import random_ingress
from tests.support.mesh.nginx import SETTING
from tests.support.seeds import more_seeds


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(5), *more_seeds()])
def test_groups_give_the_result_of_one_conversion(seed, monkeypatch):
    random = Random(seed)
    text = "\n---\n".join((SETTING, *(random_ingress(random, 0.25, "nginx") for _ in range(20))))
    documents = [each.document for each in read_entries(Loader(), text, "a.yaml") if each.document]
    divided = Mesh.of(documents)
    monkeypatch.setattr(groups, "served_names", lambda settings: {"common", *served_names(settings)})
    whole = Mesh.of(documents)
    assert divided.nginx.unsupported
    for field in ("virtual_services", "gateways", "nginx", "gateway_secrets"):
        assert getattr(divided, field) == getattr(whole, field)
