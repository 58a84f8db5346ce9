"""``meshd up``: the processes of a Procfile in a mesh of their own.

``procfile.py`` and ``dotenv.py`` parse the project's files. ``launcher.py`` prepares a run, and ``supervisor.py``
starts ``control.py``, ``gateway.py`` and a ``meshd run`` for each line. ``resources.py`` has the configuration that
applies beside the user's. ``output.py`` merges the output of all processes, and ``lines.py`` formats it.

``server.py`` serves ``meshd restart``, ``logs`` and ``attach``, with ``messages.py``. ``history.py`` keeps the earlier
lines, and ``terminals.py`` has the input of each process.

``project.py`` lets other commands find the mesh by the project's directory. ``membership.py`` gives a proxy its
settings, whether the launcher or the user has started it. ``checkouts.py`` finds the ports of other checkouts.
"""
