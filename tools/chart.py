"""Renders ``deploy/chart`` with Helm: ``python -m tools.chart > deploy/meshd.yaml``."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

CHART = Path(__file__).parents[1] / "deploy" / "chart"
NAMESPACE = "meshd-system"
HELM = shutil.which("helm") or shutil.which("helm", path=str(Path(sys.executable).parent)) or ""
HEAD = f"""# Generated from deploy/chart with `python -m tools.chart`. Edit the chart, not this file.
apiVersion: v1
kind: Namespace
metadata:
  name: {NAMESPACE}
  labels:
    # For the DaemonSet meshd-node.
    pod-security.kubernetes.io/enforce: privileged
"""
# Helm 3 and Helm 4 give these kinds in different orders.
LAST_KINDS = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")


def _position(document: str) -> int:
    return next((index for index, kind in enumerate(LAST_KINDS) if f"\nkind: {kind}\n" in document), -1)


def render(values: Mapping[str, Any]) -> str:
    """The objects of the chart, without the resource definitions unless ``values`` ask for them."""
    if not HELM:
        raise SystemExit("helm is not installed")
    command = [HELM, "template", "meshd", str(CHART), "--namespace", NAMESPACE, "--kube-version=1.29", "--values=-"]
    text = json.dumps({"definitions": False, **values})
    output = subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout
    # Versions of Helm differ in their empty lines.
    return "".join(f"{line}\n" for line in output.splitlines() if line and not line.startswith("# Source: "))


def main() -> None:
    """Write all objects as one file. `kubectl delete` of this file must not delete the definitions, so it has none."""
    documents = re.split(r"(?m)^(?=---$)", render({}))
    sys.stdout.write(HEAD + "".join(sorted(documents, key=_position)))


if __name__ == "__main__":
    main()
