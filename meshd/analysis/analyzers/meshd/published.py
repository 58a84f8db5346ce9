"""Finds services that ``meshd publish`` has published both with and without a password. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of
from meshd.config.documents.passwords import share_paths
from meshd.config.documents.publish import Destination, Site, annotated_routes
from meshd.config.extensions.password import Password
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level
from meshd.config.kinds.security import Operation
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import covers
from meshd.config.yaml.annotations import OWN_PASSWORD_ANNOTATION, PUBLISHED_ANNOTATION, SERVICE_ANNOTATION
from meshd.config.yaml.document import Document

HOST_WITHOUT_PASSWORD: Final = Code(
    "MD0217",
    "HostWithoutPassword",
    Level.WARNING,
    "A published service needs a password at one host, but another host leads to the same pages without one.",
    "Repeat `meshd publish` for the host with the password, so that it covers the whole service.",
)


@analyzer("meshd.PublishedHosts", "all published hosts of a service have its password", HOST_WITHOUT_PASSWORD)
def hosts_without_password(context: AnalyzerContext) -> Iterable[Finding]:
    """Compares the sites that have the same destination. A Password that names its service covers them all."""
    passwords = context.all(Password)
    published = [
        each
        for each in passwords
        if PUBLISHED_ANNOTATION in each.annotations and SERVICE_ANNOTATION not in each.annotations
    ]
    if not published:
        return
    sites: dict[Destination, list[Site]] = {}
    for document in context.all(VirtualService):
        for site, destination in annotated_routes(document.annotations.get(PUBLISHED_ANNOTATION, "")).items():
            if f"{site.host}{site.path}" not in document.annotations.get(OWN_PASSWORD_ANNOTATION, "").split():
                sites.setdefault(destination, []).append(site)
    for destination, group in sites.items():
        for document in published if len(group) > 1 else ():
            paths = [path for site in group for path in _protected_paths(document, site)]
            for site in group:
                if share_paths(paths, [site.path]) and not any(_protected_paths(each, site) for each in passwords):
                    message = f"{site.host}{site.path} also leads to {destination.host}, but has no password"
                    yield finding_of(document, HOST_WITHOUT_PASSWORD.problem(("spec",), message))


def _protected_paths(password: Document, site: Site) -> list[str]:
    paths: list[str] = []
    for operation in [each.operation or Operation() for each in password.resource.to] or [Operation()]:
        if any(covers(each, site.host) for each in operation.hosts or ("*",)):
            paths += [each.removesuffix("/*") for each in operation.paths or ("",)]
    return [each for each in paths if share_paths([each], [site.path])]
