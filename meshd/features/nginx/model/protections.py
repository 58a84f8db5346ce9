"""Decides whether something that meshd does not carry out could refuse a request, with its actual value. Pure.

Source: ``nginx.tmpl``, ``buildModSecurityForLocation`` and ``images/nginx/rootfs/build.sh`` of ingress-nginx.
"""

from __future__ import annotations

import re
from collections.abc import Container
from typing import Final

from meshd.features.nginx.filters.variables import is_builtin
from meshd.features.nginx.model.support import directive_protects
from meshd.features.nginx.model.syntax import Directive

_IMAGE_RULES: Final = re.compile(
    r"/etc/nginx/(?:modsecurity/modsecurity\.conf|owasp-modsecurity-crs/(?:nginx-modsecurity|crs-setup|rules/[\w*-]+)\.conf)"
)
"""The files in the controller's image. They select the mode ``DetectionOnly``, or none."""
_COMMENT: Final = re.compile(r"^[ \t]*+#.*", re.MULTILINE)
_LOGGING_MODE: Final = re.compile(r"^[ \t]*+SecRuleEngine[ \t]++(?:DetectionOnly|Off)\b", re.IGNORECASE | re.MULTILINE)
_BLOCKING_MODE: Final = re.compile(r'SecRuleEngine|SecRemoteRules|\bInclude\s++"?([^\s"]*)', re.IGNORECASE)
_OTHER_SWITCH: Final = re.compile(r"""ctl:\s*+'?ruleEngine(?!=(?:DetectionOnly|Off)\b)|(?<!\\)'\s*+;""", re.IGNORECASE)
"""A rule changes the mode, or the snippet ends the quotes of the template and continues with directives of nginx."""
_FIREWALL_RULE: Final = re.compile(r"\bSec(?:Rule|Action|RuleScript)\s", re.IGNORECASE)
_OLD_MODULES: Final = ("opentracing", "datadog_", "geoip_", "influxdb")
"""Older controllers had these modules for telemetry."""
_ANY_ADDRESS: Final = re.compile(r"(?:(?:\[::\]|\*|0\.0\.0\.0):)?[0-9]+")


def firewall_blocks(rules: str) -> bool:
    """Whether ModSecurity could refuse a request. Without ``SecRuleEngine On``, it only writes logs."""
    rules = _COMMENT.sub("", rules)
    switches = _BLOCKING_MODE.finditer(_LOGGING_MODE.split(rules)[-1])
    return bool(_OTHER_SWITCH.search(rules)) or any(not _IMAGE_RULES.fullmatch(each[1] or "") for each in switches)


def may_refuse(directive: Directive, variables: Container[str]) -> bool:
    """Whether more requests could pass without a directive. Other directives can read the ``variables``."""
    match directive.name, *directive.arguments:
        case "proxy_ignore_headers" | "grpc_ignore_headers", *headers:
            # Otherwise the backend can select any location, also an internal one.
            return "x-accel-redirect" in map(str.lower, headers)
        case "modsecurity_rules", rules:
            return firewall_blocks(rules) or bool(_FIREWALL_RULE.search(rules))
        case "modsecurity_rules_file", path:
            return not _IMAGE_RULES.fullmatch(path)
        case "ssl_protocols", *versions:
            return "TLSv1.2" not in versions
        case "listen", address, *options:
            return not _ANY_ADDRESS.fullmatch(address) or "proxy_protocol" in options
        case ("ssl_conf_command", "Options" | "Ciphersuites" | "Curves" | "Groups", _) | (
            "include",
            "/etc/nginx/mime.types",
        ):
            return False
        case (name, target, *_) if name.startswith("set_") and "lua" not in name and target.startswith("$"):
            # Each use of an unknown variable is unsupported itself, but a known one would keep its old value.
            variable = target.removeprefix("$")
            return variable in variables or is_builtin(variable) or variable.startswith(("proxy_", "target"))
    return directive_protects(directive.name) and not directive.name.startswith(_OLD_MODULES)
