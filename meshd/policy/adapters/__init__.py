"""Adapters: Python code of the operator that a proxy calls for each request.

``loader.py`` loads the code, ``watchdog.py`` limits its time, and ``filter.py`` calls it.

Each version of a threaded adapter runs in a child process (``child.py``), which loads neither Trio nor the compiled
modules. A call sends copies of the heads, and returns a verdict and header changes (``messages.py``). In the proxy:

* ``threaded.py`` is the filter.
* ``supervisor.py`` manages the processes, with the steps that ``states.py`` decides.
* ``process.py`` runs one process, and ``health.py`` decides when it has failed.
"""
