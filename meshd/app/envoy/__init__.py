"""``--envoy PROGRAM``: an Envoy handles the traffic of a proxy, and a supervisor configures it.

``supervisor.py`` resembles the supervisor of ``app/workers/``, but starts Envoy instead of workers. Its engine
validates each snapshot and holds the ports, which Envoy shares through ``SO_REUSEPORT`` (``ports.py``). The package
``meshd.envoy`` translates the snapshot. Envoy fetches the result from the supervisor's xDS server, and returns
statistics and log lines.

* ``keys.py`` gives Envoy the keys of token issuers.
* ``rejections.py`` finds the parts of a configuration that Envoy itself rejects.
* ``reports.py`` reports what it rejects.
* ``preview.py`` runs the same translation for ``apply`` and ``analyze --envoy``.
"""
