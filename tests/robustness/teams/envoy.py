"""Lets a real Envoy judge the listeners and clusters of many configurations in few runs."""

import json

from tests.support.servers.envoy import envoy_path
from tests.support.system.programs import run_command

BATCH_SIZE = 64


class EnvoyJudge:
    def __init__(self, bootstrap, folder):
        self.bootstrap, self.file, self.parts = bootstrap, folder / "bootstrap.json", {}
        self.add(bootstrap, "no mutation")

    def add(self, bootstrap, cause):
        for kind in ("clusters", "listeners"):
            for each in bootstrap["static_resources"][kind]:
                self.parts.setdefault((kind, json.dumps(each)), cause)

    def rejections(self):
        """The causes of the parts that Envoy rejects, with its reasons."""
        parts, found = list(self.parts), {}
        for start in range(0, len(parts), BATCH_SIZE):
            self._search(parts[start : start + BATCH_SIZE], found)
        return found

    def _search(self, parts, found):
        parts = [each for each in parts if self.parts[each] not in found]
        if not parts or not (reason := self._validate(parts)):
            return
        if len(parts) == 1:
            found[self.parts[parts[0]]] = reason
            return
        self._search(parts[: len(parts) // 2], found)
        self._search(parts[len(parts) // 2 :], found)

    def _validate(self, parts):
        resources = {"clusters": list(self.bootstrap["static_resources"]["clusters"]), "listeners": []}
        for number, (kind, text) in enumerate(parts, 1):
            part = json.loads(text) | {"name": str(number)}
            if kind == "listeners":
                part["address"]["socket_address"]["port_value"] = number
            resources[kind].append(part)
        self.file.write_text(json.dumps(self.bootstrap | {"static_resources": resources}))
        result = run_command([envoy_path(), "--mode", "validate", "-c", str(self.file), "-l", "critical"])
        return result.stderr[-300:] or "no reason" if result.returncode else ""
