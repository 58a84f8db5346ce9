"""The parts of ``meshd control``.

``pipeline.py`` connects the sources to the compiler. The compiler runs in a thread, with which the event loop shares
only frozen values. ``tests/config/compiler/test_threads.py`` checks this.
"""
