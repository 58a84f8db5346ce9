"""Reads the annotations of one Ingress or the ConfigMap of the controller, and records unsupported parts. Pure.

Like the controller, meshd ignores an annotation that it does not know. An invalid value is unsupported.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Iterator, Mapping
from typing import Final

from meshd.config.kinds.fields import FALSE, TRUE
from meshd.config.model.unsupported.ingress import REPLACEMENT, RefusalScope
from meshd.config.model.unsupported.parts import UnsupportedPart
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError
from meshd.features.nginx.filters.variables import compile_text, normalize_variables
from meshd.features.nginx.model.config_maps import REPLACEMENT as INSTEAD_OF_SETTING
from meshd.features.nginx.model.protections import firewall_blocks
from meshd.features.nginx.model.support import ANNOTATIONS, Entry, Support
from meshd.policy.cidr import read_block

NAME_FORM: Final = r"[A-Za-z0-9_.-]{1,253}"
"""The name of a header or a cookie."""
URL: Final = r"[!-~]+"
CIPHERS: Final = r"[A-Za-z0-9!:+@=_., -]+"
SIZE: Final = r"[0-9]{1,12}[bkmgBKMG]?"
INHERITED_ANNOTATIONS: Final = frozenset(
    """
    denylist-source-range enable-modsecurity force-ssl-redirect
    load-balance preserve-trailing-slash proxy-body-size proxy-buffer-size proxy-connect-timeout proxy-cookie-domain
    proxy-cookie-path proxy-http-version proxy-next-upstream proxy-next-upstream-tries proxy-read-timeout
    proxy-redirect-from proxy-redirect-to proxy-request-buffering proxy-send-timeout ssl-redirect
    whitelist-source-range
    """.split()  # noqa: SIM905 - a list would need a line for each
)
"""The annotations whose default is the setting of the same name."""
_GLOBAL_AUTH_NAME: Final = re.compile(
    r"auth-(?:url|method|signin.*|response-headers|request-redirect|snippet|always-.*)"
)

SERVICE_VARIABLE: Final = re.compile(r"\$(?:\{(service_name|service_port)\}|(service_name|service_port)\b)")

FIREWALL: Final = "enable-modsecurity"
"""An Ingress can turn this setting off, so it does not close the whole class."""

_FLAG: Final = "|".join(TRUE | FALSE)
_UNITS: Final = {"": 1, "b": 1, "k": 1024, "m": 1024**2, "g": 1024**3}
_INGRESS_VARIABLE: Final = re.compile(r"\$(?:\{(namespace|ingress_name)\}|(namespace|ingress_name)\b)")


def parse_size(text: str) -> int:
    """A number of bytes, such as ``8m``.

    Raises:
        ConfigError: the text has another form.
    """
    if not re.fullmatch(SIZE, text):
        raise ConfigError("the size is invalid")
    return int(text.lower().rstrip("bkmg")) * _UNITS[text.lower().lstrip("0123456789")]


class Annotations:
    """The values of one resource. Names have no prefix. An empty value counts as missing, as in the controller."""

    def __init__(self, document: Document, values: Mapping[str, str], prefix: str, settings: Mapping[str, str]) -> None:
        """``settings`` is the data of the controller's ConfigMap."""
        self.document = document
        self.resource = f"{document.kind} {document.namespace}/{document.name}"
        self.variables: tuple[str, ...] = ()
        """The variables that snippets set."""
        self.uses_global_auth = False
        self.allows_other_namespaces = False
        self._prefix = prefix
        self._settings = settings
        self._unsupported: dict[UnsupportedPart, RefusalScope] = {}
        self.declared = {
            name.removeprefix(prefix): value.strip() for name, value in values.items() if name.startswith(prefix)
        }

    @classmethod
    def of_controller(cls, document: Document) -> Annotations:
        """The settings in a ConfigMap."""
        return cls(document, document.resource.data, "", {})

    def copy(self) -> Annotations:
        """The same values, with a separate record of unsupported parts."""
        other = copy.copy(self)
        other._unsupported = dict(self._unsupported)
        return other

    def _setting_for(self, name: str) -> str:
        """The key of the ConfigMap that has the value of an annotation; "" if the Ingress decides."""
        if self.uses_global_auth and _GLOBAL_AUTH_NAME.fullmatch(name):
            return f"global-{name}"
        return name if name in INHERITED_ANNOTATIONS and name in self._settings and not self.declared.get(name) else ""

    def peek(self, name: str) -> str:
        """The value without any check."""
        key = self._setting_for(name)
        return self._settings.get(key, "").strip() if key else self.declared.get(name, "")

    def text(
        self, name: str, form: str = r"[ -~]+", default: str = "", scope: RefusalScope = RefusalScope.NOTHING
    ) -> str:
        """The value if it matches ``form``. Another value is unsupported with this ``scope``."""
        value = self.peek(name)
        if value and not re.fullmatch(form, value):
            self.report_unsupported(name, "with this value", scope)
            value = self._settings.get(name, "").strip() if name in INHERITED_ANNOTATIONS else ""
            return value if value and re.fullmatch(form, value) else default
        return value or default

    def flag(self, name: str, *, default: bool = False) -> bool:
        """A value in the forms of Go's ``ParseBool``."""
        value = self.text(name, _FLAG)
        return value in TRUE if value else default

    def number(self, name: str, default: int = 0) -> int:
        """A number that is not negative."""
        return int(self.text(name, r"[0-9]{1,10}") or default)

    def size(self, name: str, default: int) -> int:
        """A number of bytes, such as ``8m``."""
        value = self.text(name, SIZE)
        return parse_size(value) if value else default

    def items(self, name: str, form: str, scope: RefusalScope = RefusalScope.NOTHING) -> tuple[str, ...]:
        """The items of a list with commas that match ``form``. Another item is unsupported."""
        listed = [each.strip() for each in self.text(name, r"(?s).+").split(",") if each.strip()]
        valid = tuple(each for each in listed if re.fullmatch(form, each))
        if len(valid) < len(listed):
            self.report_unsupported(name, "with this value", scope)
        return valid

    def blocks(self, *names: str, scope: RefusalScope) -> tuple[str, ...]:
        """The address blocks of the first of these names that has a value."""
        name = next((each for each in names if self.peek(each)), names[0])
        blocks = self.items(name, r"[0-9A-Fa-f.:/]+", scope)
        try:
            for block in blocks:
                read_block(block)
        except ConfigError as error:
            self.report_unsupported(name, f"({error.message})", scope)
            return ()
        if self.peek(name) and not blocks:
            self.report_unsupported(name, "with this value", scope)
        return blocks

    def template(
        self, name: str, form: str = URL, scope: RefusalScope = RefusalScope.NOTHING, *, service: bool = False
    ) -> str:
        """A text with nginx's variables. With ``service``, the caller replaces those of ``SERVICE_VARIABLE``."""
        variables = {"namespace": self.document.namespace, "ingress_name": self.document.name}
        value = normalize_variables(self.text(name, form, scope=scope))
        value = _INGRESS_VARIABLE.sub(lambda found: variables[found[1] or found[2]], value)
        try:
            compile_text(SERVICE_VARIABLE.sub("", value) if service else value, self.variables)
        except ConfigError as error:
            self.report_unsupported(name, f"({error.message})", scope)
            return ""
        return value

    def secret(self, name: str, scope: RefusalScope) -> str:
        """A Secret as ``NAMESPACE/NAME``."""
        namespace, _, secret = self.text(name, rf"(?:{NAME_FORM}/)?{NAME_FORM}", scope=scope).rpartition("/")
        namespace = namespace or self.document.namespace
        return f"{namespace}/{secret}" if secret and self.may_read(name, namespace, scope) else ""

    def may_read(self, name: str, namespace: str, scope: RefusalScope) -> bool:
        """Whether an annotation may name a resource of this namespace. Otherwise it is unsupported."""
        if self.allows_other_namespaces or namespace == self.document.namespace:
            return True
        needs = "the setting allow-cross-namespace-resources, or an ingressNginx.version below 1.12"
        self.report_unsupported(name, f"with a resource of another namespace (this needs {needs})", scope)
        return False

    def report_unsupported(self, name: str, detail: str = "", scope: RefusalScope = RefusalScope.NOTHING) -> None:
        """Record that an annotation or a setting is not carried out."""
        key = self._setting_for(name) if self._prefix else name
        what = f"the setting {key} of ingress-nginx" if key else f"the annotation {self._prefix}{name}"
        of_ingress: Path = ("spec",) if key else ("metadata", "annotations", self._prefix + name)
        replacement = "a supported value" if detail else INSTEAD_OF_SETTING if key else REPLACEMENT
        path, protects = of_ingress if self._prefix else ("data", key), scope is not RefusalScope.NOTHING
        alternative = replacement if protects or detail else ""
        self.add(UnsupportedPart(path, f"{what} {detail}".rstrip(), protects, alternative=alternative), scope)

    def report_if_enabled(self, table: Mapping[str, Entry]) -> None:
        """Record the names that are not carried out, if their value has an effect."""
        for name, value in self.declared.items():
            entry = table.get(name)
            if entry is None or name == FIREWALL:
                continue
            if entry.support in (Support.IGNORED, Support.PROTECTING) and entry.is_enabled(value):
                self.report_unsupported(name, scope=RefusalScope.PATHS if entry.protects else RefusalScope.NOTHING)

    def report_firewall(self, scope: RefusalScope) -> None:
        """Record ModSecurity. If it only writes logs, only the resource that enables it gets a warning."""
        # An invalid value, such as "off", leaves the setting of the controller in force.
        if ANNOTATIONS[FIREWALL].is_enabled(self.peek(FIREWALL)) or self.flag(FIREWALL):
            inherited = self._settings if ANNOTATIONS[FIREWALL].is_enabled(self._settings.get(FIREWALL, "")) else {}
            if firewall_blocks(f"{inherited.get('modsecurity-snippet', '')}\n{self.peek('modsecurity-snippet')}"):
                self.report_unsupported(FIREWALL, scope=scope)
            elif self.declared.get(FIREWALL):
                what = f"{FIREWALL}, which only writes logs unless a mounted file has SecRuleEngine On"
                path: Path = (
                    ("metadata", "annotations", self._prefix + FIREWALL) if self._prefix else ("data", FIREWALL)
                )
                self.add(UnsupportedPart(path, what, protects=False))

    def add(self, part: UnsupportedPart, scope: RefusalScope = RefusalScope.NOTHING) -> None:
        """Record any unsupported part of the resource."""
        self._unsupported[part] = scope

    def unsupported(self) -> Iterator[tuple[UnsupportedPart, RefusalScope]]:
        """All unsupported parts so far."""
        yield from self._unsupported.items()
