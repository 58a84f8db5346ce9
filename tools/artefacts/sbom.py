"""Writes the software bill of materials: all parts of a release, with their versions and licences.

The format is CycloneDX 1.6 (JSON). The data comes from the metadata of the installed packages.
"""

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Any
from urllib.parse import quote

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tools.artefacts.image import DEBIAN, Package
from tools.artefacts.source import Release


def document(release: Release, packages: Path, system: Iterable[Package] = ()) -> str:
    """The bill of materials.

    Args:
        release: The release.
        packages: The directory with meshd and its libraries.
        system: Debian's packages in the container image.
    """
    found = {canonicalize_name(each.name): each for each in distributions(path=[str(packages)])}
    own = found["meshd-service-mesh"]
    others = [each for name, each in sorted(found.items()) if each is not own]
    image = [
        {
            "type": "library",
            "bom-ref": (
                address := f"pkg:deb/debian/{quote(each.name)}@{quote(each.version, safe=':')}?distro={DEBIAN}"
            ),
            "name": each.name,
            "version": each.version,
            "purl": address,
            "properties": [{"name": "meshd:artefact", "value": "container image"}],
        }
        for each in system
    ]
    linked = list(_linked(release))
    needs = {each: [_address(found[name]) for name in _needs(each) & found.keys()] for each in (own, *others)}
    needs[own] += [each["bom-ref"] for each in linked]
    value = {
        "$schema": "http://cyclonedx.org/schema/bom-1.6.schema.json",
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "serialNumber": f"urn:uuid:{uuid.uuid5(uuid.NAMESPACE_URL, f'meshd:{release.commit}')}",
        "version": 1,
        "metadata": {
            "timestamp": datetime.fromtimestamp(release.time, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            "component": _component(own) | {"type": "application"},
        },
        "components": [*map(_component, others), *linked, *image],
        "dependencies": [{"ref": _address(each), "dependsOn": sorted(needed)} for each, needed in needs.items()],
    }
    return json.dumps(value, indent=2) + "\n"


def _linked(release: Release) -> Iterator[dict[str, Any]]:
    """The code of others in the compiled modules."""
    (version,) = re.findall(r"^mypy==(\S+)", (release.source / "constraints.txt").read_text("utf-8"), re.MULTILINE)
    yield {
        "type": "library",
        "bom-ref": (address := f"pkg:pypi/mypy@{version}#mypyc/lib-rt"),
        "name": "mypyc",
        "version": version,
        "description": "The run-time library of mypyc, which is linked into the compiled modules",
        "licenses": [{"expression": "MIT AND PSF-2.0 AND 0BSD"}],
        "purl": address,
    }


def _address(distribution: Distribution) -> str:
    """The package URL, by which scanners find known vulnerabilities."""
    return f"pkg:pypi/{canonicalize_name(distribution.name)}@{distribution.version}"


def _component(distribution: Distribution) -> dict[str, Any]:
    metadata = distribution.metadata
    if expression := metadata.get("License-Expression"):
        licences = [{"expression": expression}]
    else:
        classifiers = metadata.get_all("Classifier") or []
        names = [each.rpartition(" :: ")[2] for each in classifiers if each.startswith("License :: OSI Approved :: ")]
        if not names and (text := metadata.get("License")):
            names = [text.splitlines()[0]]
        licences = [{"license": {"name": name}} for name in names]
    return {
        "type": "library",
        "bom-ref": _address(distribution),
        "name": distribution.name,
        "version": distribution.version,
        "description": metadata.get("Summary", ""),
        "licenses": licences,
        "purl": _address(distribution),
    }


def _needs(distribution: Distribution) -> set[str]:
    requirements = map(Requirement, distribution.requires or ())
    return {canonicalize_name(each.name) for each in requirements if not each.marker or each.marker.evaluate()}
