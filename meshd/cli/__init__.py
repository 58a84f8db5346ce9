"""The command line: one module or folder for each command. A command imports large modules only when it runs.

``commands.py`` lists the commands, and ``main.py`` runs one.

Commands that a user waits for skip garbage collection, unless they can run for hours. They finish each class at its first
use (``internals/classes.py``), and load the analyzers only to analyze files or to print a hint.
``tests/cli/test_imports.py`` and ``test_start_time.py`` check their imports.

A new command needs an ``Entry`` in a group of ``commands.py``. Its group decides whether it is in ``OPERATOR_COMMANDS``.

* List it in ``SERVER_COMMANDS`` if it runs for long.
* Call the control plane with ``send_operator_request`` in ``clients/control.py``.
* Write with ``print``, which neither fails nor waits. ``streams.py`` has the calls for secrets and prompts, and
  ``child_output.py`` the one for other programs.
* If it judges or changes something, give it a row in docs/reference/results.md, with scenarios in
  ``tests/support/results/``. If it cannot tell its result, raise ``UnknownResult``.

A flag of several commands is in ``options/shared.py``. If a mode of the proxy ignores a flag, report that in
``app/proxy/unused.py``.
"""
