"""``helm install`` as far as the manual needs it: the chart is rendered by Helm and applied by kubectl.

Webhooks are left out: no control plane stands behind their Service where there are no pods.
"""

from __future__ import annotations

import argparse
import subprocess
from typing import Any

import yaml

from tools import chart


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("install", choices=["install"])
    parser.add_argument("release")
    parser.add_argument("chart")
    parser.add_argument("--kube-context", required=True)
    parser.add_argument("--namespace", required=True, choices=[chart.NAMESPACE])
    parser.add_argument("--set", action="append", default=[])
    said = parser.parse_args()
    values: dict[str, Any] = {}
    for pair in said.set:
        path, _, value = pair.partition("=")
        *outer, last = path.split(".")
        within = values
        for step in outer:
            within = within.setdefault(step, {})
        within[last] = yaml.safe_load(value)
    objects = [each for each in yaml.safe_load_all(chart.render(values)) if each]
    kept = [each for each in objects if not each["kind"].endswith("WebhookConfiguration")]
    text = yaml.safe_dump_all(kept)
    subprocess.run(["kubectl", "--context", said.kube_context, "apply", "-f", "-"], input=text, text=True, check=True)


if __name__ == "__main__":
    main()
