"""What each command does when a user runs it a second time. A new command must be in one of these tables."""

import re
from hashlib import sha256

REPEATED = {
    "accept-loss": 1,
    "apply": 0,
    "ca rotate": 1,
    "capture install": 0,
    "capture remove": 0,
    "cert ban": 0,
    "cert unban": 1,
    "bug-report": 1,
    "delete": 1,
    "down": 0,
    "edit": 0,
    "external add": 0,
    "external remove": 1,
    "forget": 1,
    "init": 0,
    "join": 78,
    "login": 0,
    "logout": 1,
    "operator remove": 1,
    "prometheus": 0,
    "propose enforce": 1,
    "publish": 0,
    "restore": 0,
    "rollback": 1,
    "rollout abort": 1,
    "rollout deploy": 0,
    "rollout promote": 1,
    "rollout retry": 1,
    "rollout start": 1,
    "state load": 78,
    "state save": 78,
    "token revoke": 1,
    "unpublish": 1,
}
"""The second run changes no file, and has this exit code."""

ACTING_AGAIN = {
    "backup",
    "cert fetch",
    "cert retry",
    "notify test",
    "operator add",
    "reload",
    "restart",
    "token create",
}
"""Users want their effect each time. docs/reference/results.md lists them."""

JUDGING = {
    *("analyze", "attach", "cert explain", "cert list", "cert show", "cert verify", "check", "compose", "convert"),
    *("describe", "diff", "eval", "explain", "logs", "propose outlier-detection", "propose policies"),
    *(
        "propose sidecars",
        "propose status",
        "propose timeouts",
        "proxy-status",
        "rollout status",
        "test",
        "wait",
        "why",
    ),
}
"""They have a result, but change nothing."""

WRITTEN_BY_PROGRAMS = re.compile(r"(server/)?(state/|\.local/|\.cache/|output-)|judged-output|.*\.log$")
"""Running programs write these at any time."""
WRITTEN_BY_COMMANDS = re.compile(r"/(ca|roots|tokens|bans|operators|logins|joined)/(?!in-use/)")
"""The exceptions among them."""


def files_below(home):
    """The digests of all files that only commands change."""
    found = {}
    for file in home.rglob("*"):
        name = str(file.relative_to(home))
        if (WRITTEN_BY_COMMANDS.search(name) or not WRITTEN_BY_PROGRAMS.match(name)) and file.is_file():
            found[name] = sha256(file.read_bytes()).digest()
    return found
