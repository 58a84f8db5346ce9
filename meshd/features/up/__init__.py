"""``meshd up`` and ``meshd demo``: the processes of a Procfile, or of Bookinfo, in a mesh of their own.

Begin with ``launcher.py``, which prepares a run. ``supervisor.py`` then starts two processes: ``control.py``, and
``proxies.py`` with the gateway and a sidecar for each line. ``processes.py`` sends it the messages of ``orders.py``.
``cli/`` has the commands, ``demo/`` the demo, and ``runner/`` what both use to run processes.

``procfile.py`` and ``dotenv.py`` parse the project's files. ``resources.py`` has the configuration that applies beside
the user's. ``output.py`` merges the output of all processes, and ``lines.py`` formats it.

``server.py`` serves ``meshd restart``, ``logs`` and ``attach``, with ``messages.py``. ``history.py`` keeps the earlier
lines, and ``terminals.py`` has the input of each process.

``states.py`` decides whether each line has started or failed. ``detach.py`` moves a run to the background, where
``logfile.py`` keeps its output. ``shutdown.py`` stops it for ``meshd down``.

``project.py`` marks the project's directory, by which other commands find the mesh. ``membership.py`` gives a proxy its
settings, whether the launcher or the user has started it. ``checkouts.py`` finds the ports of other checkouts.
``analysis.py`` tells ``meshd analyze`` about the Procfile.
"""
