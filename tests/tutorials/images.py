"""The images of the tests: that of the release with one more trusted CA, and stand-ins with the names of Istio's."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import tarfile
from hashlib import sha256
from pathlib import Path

from tools.artefacts.archives import Member, tar

MESHD = "meshd:tutorials"
STAND_IN = "stand-in:local"
SAMPLES = ("bookinfo/platform/kube/bookinfo.yaml", "httpbin/httpbin.yaml", "tcp-echo/tcp-echo-services.yaml")


def _programs():
    """The applications, nc, and this machine's curl with its own libraries."""
    curl = Path(shutil.which("curl"))
    libraries = [Path(each) for each in re.findall(r"/\S+", subprocess.check_output(["ldd", curl], text=True))]
    (loader,) = (each.name for each in libraries if each.name.startswith("ld-"))
    files = {f"opt/curl/{each.name}": each.read_bytes() for each in (curl, *libraries)}
    files["usr/bin/curl"] = f'#!/bin/sh\nexec /opt/curl/{loader} --library-path /opt/curl /opt/curl/curl "$@"'.encode()
    files["usr/bin/nc"] = Path(shutil.which("busybox")).read_bytes()
    files["applications.py"] = Path(__file__).with_name("applications.py").read_bytes()
    return [Member(name, data, mode=0o755) for name, data in files.items()]


def _stand_ins(samples):
    yield STAND_IN, []
    for name in {name for file in SAMPLES for name in re.findall(r"image: (\S+)", (samples / file).read_text())}:
        yield name, [each for each in re.search(r"(bookinfo)-([\w-]+)|(httpbin|tcp-echo)", name).groups() if each]


def archive(release_archive, samples, ca):
    """One file with all images, in the format of ``docker save``."""
    with tarfile.open(release_archive) as file:
        (manifest,) = json.load(file.extractfile("manifest.json"))
        original = json.load(file.extractfile(manifest["Config"]))
        files = {name: file.extractfile(name).read() for name in manifest["Layers"]}

    def stored(data):
        files[name := sha256(data).hexdigest()] = data
        return name

    def image(name, layers, **settings):
        digests = original["rootfs"]["diff_ids"] + [f"sha256:{each}" for each in layers]
        changes = {"config": original["config"] | settings, "rootfs": {"type": "layers", "diff_ids": digests}}
        description = stored(json.dumps(original | changes | {"history": []}).encode())
        return {"Config": description, "RepoTags": [name], "Layers": manifest["Layers"] + layers}

    trust = stored(tar([Member("etc/ssl/certs/ca-certificates.crt", ca)], 0))
    layers = [trust, stored(tar(_programs(), 0))]
    images = [
        image(name, layers, User="0", Entrypoint=["python3", "-S", "/applications.py", *arguments], Cmd=[])
        for name, arguments in _stand_ins(samples)
    ]
    files["manifest.json"] = json.dumps([image(MESHD, [trust]), *images]).encode()
    return tar((Member(name, data) for name, data in files.items()), 0)
