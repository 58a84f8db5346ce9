"""The type of a finding's code, and the codes that the loader, the validation and the control plane report. Pure.

``IST....`` are the codes of Istio, with Istio's names, levels and meanings; ``MD....`` are those of meshd. A code
never gets another meaning, and a removed code is never used again. Each analyzer defines its codes in its own
module, and ``meshd.analysis.analyzers.registry.CODES`` has all codes.
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.config.kinds.problems import Level, MissingTarget, Problem
from meshd.config.yaml.origins import Path

ISTIO_DOCUMENTATION: Final = "https://istio.io/latest/docs/reference/config/analysis/"
OWN_DOCUMENTATION: Final = "docs/reference/analysis.md"
"""The page about meshd's own codes, in the repository and in the installation."""


@attrs.frozen
class Code:
    """One type of finding, with the help that the command line, the console and the reference page show."""

    code: str
    name: str
    level: Level
    """The usual level."""
    meaning: str
    hint: str = ""
    """How to correct the configuration; "" if nothing needs correction."""
    unused_reason: str = ""
    """Why meshd never reports the code; "" if it does."""
    only_unsupported: bool = False
    """Whether its findings only say what meshd does not support, or does in another way than Istio."""
    unsupported_phrase: str = ""
    """For a code that also has other causes: the words of a message that only says that."""

    def says_unsupported(self, message: str) -> bool:
        """Whether a finding with this message would be no problem if Istio or another controller ran the files."""
        return self.only_unsupported or (bool(self.unsupported_phrase) and self.unsupported_phrase in message)

    def problem(
        self,
        path: Path,
        message: str,
        *,
        at_value: bool = False,
        level: Level | None = None,
        missing: MissingTarget | None = None,
        summary: str = "",
    ) -> Problem:
        """A problem of a field with this code. The message names its effect, and how to correct it."""
        return Problem(self.code, level or self.level, path, message, at_value, missing, summary)


def documentation_url(code: str) -> str:
    """The address of the documentation of a code."""
    if code.startswith("IST"):
        return f"{ISTIO_DOCUMENTATION}{code.lower()}/"
    return f"{OWN_DOCUMENTATION}#{code.lower()}"


ENVOY_DIFFERS: Final = Code(
    "MD0253",
    "DiffersWithEnvoy",
    Level.WARNING,
    "A resource has another effect at a proxy with `--envoy` than at meshd's own proxy.",
    "Follow the message. To accept the difference, annotate the resource with "
    "`galley.istio.io/analyze-suppress: MD0253`.",
    only_unsupported=True,
)
ENVOY_REFUSES: Final = Code(
    "MD0254",
    "RefusedWithEnvoy",
    Level.ERROR,
    "A proxy with `--envoy` cannot enforce a resource and fails closed, so allowed clients are refused too.",
    "Change the resource as the message says, or start its proxies without `--envoy`.",
    only_unsupported=True,
)
NOT_SUPPORTED: Final = Code(
    "MD0002",
    "FieldNotSupported",
    Level.WARNING,
    "Istio supports this field, but meshd does not.",
    "Remove the field, or accept that it has no effect. If Istio runs the mesh, hide the finding with -S MD0002.",
    only_unsupported=True,
)
"""Analyzers report this code, too."""

NOT_ANALYZED: Final = Code(
    "MD0190",
    "NotAnalyzed",
    Level.WARNING,
    "`meshd analyze` skipped a Helm chart, a kustomization, a template, a hidden file or an encrypted file, so its "
    "resources are not checked. With `--against`, it is also a submodule or a file that Git cannot provide. The level "
    "is Error if the command names this directory itself, or if `--render` cannot render it. Without mesh configuration, "
    "the level is Info, or Warning for a directory that the command names.",
    "Follow the message. If another step checks this input, accept it with -S MD0190.",
)

CONFIG_CODES: Final = (
    Code(
        "IST0106",
        "SchemaValidationError",
        Level.ERROR,
        "A resource is invalid. The control plane rejects it, and its last valid version stays in effect.",
        "Correct the field that the message names.",
    ),
    Code(
        "IST0133",
        "SchemaWarning",
        Level.WARNING,
        "A resource is valid, but may not do what its author expects. The message describes its effect.",
    ),
    Code(
        "MD0001",
        "SyntaxError",
        Level.ERROR,
        "A file, or a part of it, is not readable YAML: it has a syntax error, exceeds a limit, or uses an "
        "unsupported feature such as a tag.",
        "Correct the line that the message names. `meshd analyze --ignore-unknown` skips files that are not "
        "configuration.",
    ),
    ENVOY_DIFFERS,
    ENVOY_REFUSES,
    NOT_SUPPORTED,
    NOT_ANALYZED,
    Code(
        "MD0003",
        "KindNotSupported",
        Level.WARNING,
        "Istio supports this kind, but meshd does not.",
        "Remove the resource, or accept that it has no effect. If Istio runs the mesh, hide the finding with -S "
        "MD0003.",
        only_unsupported=True,
    ),
    Code(
        "MD0004",
        "KindOfNoConcern",
        Level.INFO,
        "This kind is not mesh configuration. meshd skips it, or uses it only for analysis.",
    ),
    Code(
        "MD0005",
        "FieldWithoutEffect",
        Level.INFO,
        "This field has no effect in Istio either, or none outside Kubernetes.",
    ),
    Code(
        "MD0006",
        "DefinedTwice",
        Level.WARNING,
        "The same resource is defined twice. The one with the later creationTimestamp applies. Without timestamps, "
        "the last file by name applies, and within a file the last definition.",
        "Remove one of the two.",
    ),
    Code(
        "MD0007",
        "CannotBeRead",
        Level.ERROR,
        "A file or directory cannot be read, or a source has lost its content.",
        "Correct the path or its permissions. Restore lost content, or run `meshd accept-loss`.",
    ),
    Code(
        "MD0008",
        "LastGoodInForce",
        Level.INFO,
        "A resource is invalid. Its last valid version stays in effect. It is a warning if a change of files "
        "waits for Git or another writer.",
        "Correct the resource, or let the writer finish.",
    ),
    Code(
        "MD0275",
        "KeptWithoutFile",
        Level.ERROR,
        "A resource is missing from its file, but stays in effect: a file with an error could hold it, the file was "
        "overwritten with something other than resources, its directory is gone, or the files keep changing.",
        "Repair the file or directory that the message names, or remove the resource with `meshd delete`.",
    ),
    Code(
        "MD0320",
        "HeldBack",
        Level.ERROR,
        "A new route, or a change that serves more requests, is not published yet, because an access policy that may belong "
        "to it is unreadable or misplaced. Routes that already run continue.",
        "Correct or remove the file or resource that the message names. The route then takes effect.",
    ),
    Code(
        "MD0067",
        "NoObject",
        Level.ERROR,
        "A file does not contain resources with apiVersion and kind, but something else, for example the values of a "
        "Helm chart. If the file was found in a directory, the level is Info.",
        "Pass files or directories that contain configuration, or add the missing fields.",
    ),
    Code(
        "MD0069",
        "LargeHashTable",
        Level.WARNING,
        "A table for consistent hashing is so large that it blocks the proxy for a while whenever endpoints change.",
        "Make the table smaller: 65537 is enough for hundreds of endpoints.",
        only_unsupported=True,
    ),
    Code(
        "MD0070",
        "NothingFound",
        Level.WARNING,
        "A file or directory on the command line contains no mesh configuration.",
        "Correct the path. In a directory, meshd reads files that end in .yaml, .yml or .json and do not begin with a "
        "dot.",
    ),
    Code(
        "MD0072",
        "FileSkipped",
        Level.WARNING,
        "A file in a directory looks like configuration, but meshd does not read it because of its name, such as "
        "`deny.yaml.txt` or `.deny.yaml`. Its resources have no effect. Editor backups are not reported.",
        "Give the file a name that ends in .yaml, .yml or .json and does not begin with a dot. To keep it "
        "disabled, add .bak to its name.",
    ),
    Code(
        "MD0174",
        "ResourceRejected",
        Level.ERROR,
        "Only from a running control plane or proxy: a valid resource causes a bug in meshd, or makes the configuration "
        "of a proxy too large. The affected proxies run without it. If it could refuse requests, they refuse all that it "
        "selects. A DestinationRule first loses its subsets, and a ServiceEntry its endpoints.",
        "Change the resource, remove others of its namespace, or hide it with a Sidecar. meshd then tries it again.",
    ),
    Code(
        "MD0198",
        "ChangeNotConfirmed",
        Level.WARNING,
        "The control plane has written a change to its store, but has not read it back in time.",
        "Run `meshd wait`. If it fails, check the store with `meshd check`.",
    ),
    Code(
        "MD0335",
        "FilesReplaced",
        Level.INFO,
        "A command has replaced or deleted files of the store that `meshd apply` had not written. It has kept a copy "
        "of each on the control plane's machine.",
        "If you still need a file, copy it back from that directory.",
    ),
    Code(
        "MD0199",
        "NotAnalyzedYet",
        Level.INFO,
        "The control plane has not analyzed the latest changes, so other findings may be missing or out of date. "
        "It is a warning if the analysis has failed, or a command timed out waiting for it.",
        "Run the command again.",
    ),
    Code(
        "MD0081",
        "PortOfTheProxy",
        Level.WARNING,
        "A listener of a Sidecar with captureMode NONE needs a port on which the proxy itself already listens. The "
        "proxy ignores this listener.",
        "Choose another port for the listener.",
    ),
    Code(
        "MD0082",
        "TrustDomainSilent",
        Level.WARNING,
        "Only from a running control plane: the root certificates of another trust domain cannot be loaded from the "
        "URL in MeshConfig's `caCertificates`. The last loaded certificates stay in effect. If none were ever loaded, "
        "callers of that domain are refused.",
        "Correct what the message names, or write the root certificates directly as `pem`.",
    ),
    Code(
        "MD0083",
        "PolicyRefusesInDoubt",
        Level.WARNING,
        "A resource that could refuse requests, asks for TLS or limits egress is invalid, and has no earlier valid "
        "version. It fails closed, and the message says which traffic proxies refuse.",
        "Correct the resource, or remove it.",
    ),
    Code(
        "MD0090",
        "FeatureLeftOut",
        Level.WARNING,
        "Only from a running control plane: the configuration uses a feature that proxies of an older release do not "
        "support. These proxies continue without the feature.",
        "Upgrade the proxies. `meshd proxy-status` lists them.",
    ),
    Code(
        "MD0091",
        "ConfigurationHeldBack",
        Level.ERROR,
        "Only from a running control plane: a proxy keeps its previous configuration, because its release does not "
        "support a security feature of the new one (an authorization, a limit), or because the new configuration "
        "cannot be compiled for it.",
        "Upgrade the proxy, or correct what the message names. `meshd proxy-status` shows which proxy it is.",
    ),
    Code(
        "MD0092",
        "ServiceGone",
        Level.WARNING,
        "Only from a running control plane: a service that was called with mutual TLS has no sidecar left, and no "
        "resource declares it. Calls to it get 503, because a proxy would send requests to an unknown host in "
        "plaintext. For the same reason, an instance in Consul or Nomad gets no requests without its sidecar.",
        "Start a sidecar for the service, or declare the service again. `meshd forget SERVICE` removes the name.",
    ),
    Code(
        "MD0100",
        "TwoOfOneName",
        Level.WARNING,
        "Only from a running control plane: two proxies have the same identity, service and port, and their machines "
        "have the same hostname, for example because both were copied from one image. The control plane treats them "
        "as one proxy that changes its address, so only one of them at a time gets requests.",
        "Give each machine its own hostname (`hostnamectl set-hostname NAME`), and restart the proxies.",
    ),
    Code(
        "MD0105",
        "ListNotLoaded",
        Level.ERROR,
        "A list of an AccessList or of Mixer's listchecker cannot be loaded: by a proxy of a running control plane, "
        "or from a file beside the analyzed resources. A proxy reads lists from its `--lists` directory or from their "
        "URL. The last loaded list stays in effect. If none was ever loaded, "
        "the resource itself decides which requests are allowed. The same code reports a listener, route or cluster "
        "that a proxy cannot apply, and that refuses its traffic, a TLS setting that cannot work, and a Python filter "
        "that a proxy cannot load.",
        "Fix the cause that the message names.",
    ),
    Code(
        "MD0107",
        "LimitReached",
        Level.ERROR,
        "Only from a running control plane: a machine has more than 10,000 WorkloadIdentities, and does not get the "
        "last ones in the order of their names. Or the control plane remembers 50,000 services with sidecars. It keeps "
        "all of them, and refuses the sidecars of new services.",
        "Name fewer machines in the `nodes` of the identities, or remove old services with `meshd forget SERVICE`.",
    ),
    Code(
        "MD0130",
        "RefusedByCluster",
        Level.ERROR,
        "Only if a Kubernetes cluster is the store: its API server rejects a resource because of its schema, a "
        "webhook or a quota.",
        "Correct what the message names.",
    ),
    Code(
        "MD0131",
        "WrittenByOthers",
        Level.ERROR,
        "Only if a Kubernetes cluster is the store: another program, such as Helm or Argo CD, manages a field that "
        "this change would overwrite or remove. That program would later write its own value again. The message names "
        "the program.",
        "Change the value in the source of that program, or take over the field with `meshd apply --force`.",
    ),
    Code(
        "MD0132",
        "NotTriedOut",
        Level.INFO,
        "Only if a Kubernetes cluster is the store: the control plane or you may read a resource but not change it. "
        "The preview is therefore made without the API server. Fields that the API server fills in appear as removed.",
        "Give the control plane the permission that the message names, run the command as an editor, or use `kubectl "
        "diff`.",
    ),
    Code(
        "MD0133",
        "ClusterWarns",
        Level.WARNING,
        "Only if a Kubernetes cluster is the store: its API server accepts a resource with a warning from a policy or "
        "webhook of the cluster. `kubectl apply` shows the same warning.",
        "Follow the warning, or ask the administrator of that policy.",
    ),
    Code(
        "MD0147",
        "ServerWithoutCertificate",
        Level.INFO,
        "A Gateway server terminates TLS and names no certificate. This is correct with `meshd control --acme` or a "
        "standalone `meshd gateway --acme`: they order the certificates, and do not report this finding. Without "
        "`--acme` they reject the Gateway. The finding appears only for files, which do not show the flag.",
        "With `--acme`, do nothing. Otherwise add `--acme EMAIL` to the control plane or standalone gateway, or set "
        "credentialName.",
    ),
)
