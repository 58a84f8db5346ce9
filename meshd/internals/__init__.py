"""All uses of private parts of Python and of libraries, one in each module, and the loader of the compiled modules.

Each use has an ``Internal`` with a probe, and meshd uses public interfaces if that probe fails.
``switch.py`` lists them, and ``docs/reference/internals.md`` has the measured gain of each.
``tests/project/test_private_names.py`` refuses such uses elsewhere.
"""
