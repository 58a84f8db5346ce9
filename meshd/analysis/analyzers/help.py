"""For every finding code of `meshd analyze`: what it means and how to correct the configuration. Pure values.

The command line, the console and the reference page use these texts.
"""

from __future__ import annotations

from typing import Final

from meshd.analysis.analyzers.istio.help import ISTIO_HELP as ISTIOS
from meshd.analysis.analyzers.istio.help import FindingHelp
from meshd.analysis.analyzers.meshd.help import MESHD_HELP as OWN

READING_HELP: Final[dict[str, FindingHelp]] = {
    "MD0001": FindingHelp(
        "A file, or a part of it, is not readable YAML: it has a syntax error, exceeds a limit, or uses "
        "an unsupported feature such as a tag.",
        "Correct the line that the message names. `meshd analyze --ignore-unknown` skips files that are "
        "not configuration.",
    ),
    "MD0002": FindingHelp(
        "Istio supports this field, but meshd does not.",
        "Remove the field, or accept that it has no effect. If Istio runs the mesh, hide the finding with -S MD0002.",
    ),
    "MD0003": FindingHelp(
        "Istio supports this kind, but meshd does not.",
        "Remove the resource, or accept that it has no effect. If Istio runs the mesh, hide the finding "
        "with -S MD0003.",
    ),
    "MD0004": FindingHelp("This kind does not configure proxies. At most, analyses read it."),
    "MD0005": FindingHelp("This field has no effect in Istio either, or none outside Kubernetes."),
    "MD0006": FindingHelp(
        "The same resource is defined twice. The one with the later creationTimestamp applies. Without "
        "timestamps, the last file by name applies, and within a file the last definition.",
        "Remove one of the two.",
    ),
    "MD0007": FindingHelp("A file or directory cannot be read.", "Correct the path or its permissions."),
    "MD0008": FindingHelp("A resource is invalid. Its last valid version stays in effect.", "Correct the resource."),
    "MD0067": FindingHelp(
        "A file does not contain resources with apiVersion and kind, but something else, for example "
        "the values of a Helm chart. If the file was found in a directory, the level is Info.",
        "Pass files or directories that contain configuration, or add the missing fields.",
    ),
    "MD0069": FindingHelp(
        "A table for consistent hashing is so large that it blocks the proxy for a while whenever endpoints change.",
        "Make the table smaller: 65537 is enough for hundreds of endpoints.",
    ),
    "MD0070": FindingHelp(
        "A file or directory on the command line contains no mesh configuration.",
        "Correct the path. In a directory, meshd reads files that end in .yaml, .yml or .json and do "
        "not begin with a dot.",
    ),
    "MD0080": FindingHelp(
        "None of the gateways of a VirtualService serves this host, though they serve its other hosts.",
        "Add the host to a Gateway, or remove it.",
    ),
    "MD0081": FindingHelp(
        "A listener of a Sidecar with captureMode NONE needs a port on which the proxy itself already "
        "listens. The proxy ignores this listener.",
        "Choose another port for the listener.",
    ),
    "MD0082": FindingHelp(
        "Only from a running control plane: the root certificates of another trust domain cannot be "
        "loaded from the URL in MeshConfig's `caCertificates`. The last loaded certificates stay in "
        "effect. If none were ever loaded, callers of that domain are refused.",
        "Correct what the message names, or write the root certificates directly as `pem`.",
    ),
    "MD0083": FindingHelp(
        "A resource that could refuse requests is invalid, and has no earlier valid version. To be safe, it "
        "denies every request that it might have been meant to deny.",
        "Correct the resource, or remove it.",
    ),
    "MD0090": FindingHelp(
        "Only from a running control plane: the configuration uses a feature that proxies of an older "
        "release do not support. These proxies continue without the feature.",
        "Upgrade the proxies. `meshd proxy-status` lists them.",
    ),
    "MD0091": FindingHelp(
        "Only from a running control plane: a proxy keeps its previous configuration, because its "
        "release does not support a security feature of the new one (an authorization, a limit), or "
        "because the new configuration cannot be compiled for it.",
        "Upgrade the proxy, or correct what the message names. `meshd proxy-status` shows which proxy it is.",
    ),
    "MD0092": FindingHelp(
        "Only from a running control plane: a service that was called with mutual TLS has no sidecar "
        "left, and no resource declares it. Calls to it get 503, because a proxy would send requests to "
        "an unknown host in plain text. For the same reason, an instance in Consul or Nomad gets no requests "
        "without its sidecar.",
        "Start a sidecar for the service, or declare the service again. `meshd forget SERVICE` removes the name.",
    ),
    "MD0100": FindingHelp(
        "Only from a running control plane: two proxies have the same identity, service and port, and "
        "their machines have the same hostname, for example because both were copied from one image. "
        "The control plane treats them as one proxy that changes its address, so only one of them at a "
        "time gets requests.",
        "Give each machine its own hostname (`hostnamectl set-hostname NAME`), and restart the proxies.",
    ),
    "MD0105": FindingHelp(
        "A list of an AccessList or of Mixer's listchecker cannot be loaded: by a proxy of a running "
        "control plane, or from a file beside the analysed resources. The last loaded list stays in "
        "effect. If none was ever loaded, the resource itself decides which requests are allowed.",
        "Correct what the message names: the file in the proxy's `--lists` directory, or the response of the URL.",
    ),
    "MD0130": FindingHelp(
        "Only if a Kubernetes cluster is the store: its API server rejects a resource because of its "
        "schema, a webhook or a quota.",
        "Correct what the message names.",
    ),
    "MD0131": FindingHelp(
        "Only if a Kubernetes cluster is the store: another program, such as Helm or Argo CD, manages a "
        "field that this change would overwrite or remove. That program would later write its own value "
        "again. The message names the program.",
        "Change the value in the source of that program, or take over the field with --force.",
    ),
    "MD0132": FindingHelp(
        "Only if a Kubernetes cluster is the store: the control plane or you may read a resource but "
        "not change it. The preview is therefore made without the API server. Fields that the API "
        "server fills in appear as removed.",
        "Give the control plane the permission that the message names, run the command as an editor, or "
        "use `kubectl diff`.",
    ),
    "MD0133": FindingHelp(
        "Only if a Kubernetes cluster is the store: its API server accepts a resource with a warning "
        "from a policy or webhook of the cluster. `kubectl apply` shows the same warning.",
        "Follow the warning, or ask the administrator of that policy.",
    ),
}
"""Codes for reading files and resources, and for everything that Istio's analyzers do not check."""

FINDING_HELP: Final[dict[str, FindingHelp]] = {**ISTIOS, **READING_HELP, **OWN}
"""All advice by code."""
