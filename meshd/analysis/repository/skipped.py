"""The findings about input that is not analyzed. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.config.kinds.problems import Level
from meshd.config.model.codes import NOT_ANALYZED
from meshd.config.model.findings import Finding
from meshd.config.yaml.origins import Origin


@attrs.frozen
class SkipReason:
    """What is skipped, and why. ``summary``: the reason without details, or ""."""

    what: str
    text: str
    summary: str = ""
    code: str = NOT_ANALYZED.code
    may_apply: bool = True
    """Whether a mesh may get the skipped resources, so that a result without them is unknown."""

    def finding(self, file: str, level: Level = Level.WARNING) -> SkippedInput:
        """The finding for a file or a directory."""
        message = f"skipped {self.what}: {self.text}"
        return SkippedInput(self.code, level, message, origin=Origin(file), reason=self)


@attrs.frozen
class SkippedInput(Finding):
    """A finding that says why a file or a directory is not analyzed."""

    reason: SkipReason = attrs.field(kw_only=True)


ENCRYPTED: Final = SkipReason("encrypted file", "use `sops decrypt FILE | meshd analyze -`")
HIDDEN: Final = SkipReason("hidden file", "name the file or its directory to check it")
NOT_CHECKED_OUT: Final = SkipReason(
    "encrypted file",
    "it is encrypted, binary or a pointer of Git LFS: set up its filter, as with `git-crypt unlock` or `git lfs pull`",
)
UNLISTED: Final = SkipReason(
    "file", "no kustomization lists it, so it may be a patch; give its name to check it", may_apply=False
)
TEMPLATE: Final = SkipReason("template", "fill in its values, and pass the result to `meshd analyze -`")
LIBRARY: Final = SkipReason("template", "it belongs to a library chart: analyze a chart that uses it")
UNUSED: Final = SkipReason(
    "kustomization", "no kustomization includes this component: add it to an overlay", may_apply=False
)
DISABLED: Final = SkipReason(
    "template", "the chart's default values disable it; use `helm template -f VALUES | meshd analyze -`"
)
