"""The command line: one module or folder for each command. A command imports large modules only when it runs.

``commands.py`` lists the commands, and ``main.py`` runs one.

Commands that a user waits for skip garbage collection, unless they can run for hours. They finish each class at its first
use (``internals/classes.py``), and load the analyzers only to analyze files or to print a hint.
``tests/cli/test_imports.py`` and ``test_start_time.py`` check their imports.
"""
