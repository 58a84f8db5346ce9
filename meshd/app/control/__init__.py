"""The parts of ``meshd control``.

Begin with ``open_control_plane`` in ``start.py``, which builds each part from those before it. ``program.py`` runs the
result. An earlier part reaches a later one only through a list to which that one subscribes, such as ``Subscribers``.
No task runs before all parts exist. ``tests/app/control/test_start.py`` checks that no part is connected afterwards.

``pipeline.py`` connects the sources to the compiler. The compiler runs in a thread, with which the event loop shares
only frozen values. ``tests/config/compiler/test_threads.py`` checks this.
"""
