"""``python -m benchmarks.protections``: the CPU time that the analysis of protections adds.

The mesh is that of ``benchmarks.analysis``, in which each service has its own AuthorizationPolicy.
"""

from __future__ import annotations

import argparse
import gc
import tempfile
import time
from pathlib import Path

from benchmarks.analysis import write
from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.registry import run
from meshd.analysis.protections.analyzer import check_protections
from meshd.analysis.protections.changes import next_report
from meshd.config.documents.offline import merge_entries, read_paths
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.loader import Loader


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.protections", description=__doc__)
    parser.add_argument("--services", type=int, default=3000)
    # The command also runs without garbage collection.
    gc.disable()
    with tempfile.TemporaryDirectory(prefix="meshd-protections-") as name:
        write(Path(name), parser.parse_args().services)
        started = time.process_time()
        entries = read_paths([Path(name)], Loader(), None).entries
    documents = tuple(merge_entries(Loader(), entries, (), None, None).documents)
    context = AnalyzerContext.of(documents)
    run(context)
    others = time.process_time() - started
    run(context, [check_protections])
    added = time.process_time() - started - others
    print(f"analyze: {others:.2f} s, and {added:.2f} s ({added / others:.0%}) for protections", flush=True)

    proxies = (ProxyAttributes(namespace="ns1", labels=[("app", "svc1")], app_ports=(8080,)),)
    report = next_report(None, documents, context.mesh, (ProxyAttributes(),))
    started = time.process_time()
    next_report(report, documents, context.mesh, proxies)
    print(f"check, after a change in one namespace: {time.process_time() - started:.2f} s in the control plane")


if __name__ == "__main__":
    main()
