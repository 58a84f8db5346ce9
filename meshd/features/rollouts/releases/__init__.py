"""The decisions of Rollouts: the control plane compares the calls of two versions, and acts on the verdict.

``rollout.py`` decides from the stored ``Progress`` and the observed ``Facts``, and ``rollouts.py`` stores and publishes
the result.

* ``states.py`` has a type for each state of a Rollout, and ``record.py`` their stored form.
* The decisions know only versions: ``naming.py`` assigns the build of each instance to a version once.
* ``updates.py`` follows what Deployments want, and decides which pods are held.
* ``control/guards/verdict.py`` compares calls. ``crashes.py`` counts the crashes.
* ``waiting.py`` decides how long a release waits for requests, and ``dependencies.py`` whether it gets a second try.

The evidence comes from the proxies. ``protocol/messages/outcomes.py`` defines a good outcome, and
``telemetry/calls/outcomes.py`` counts outcomes by route. ``features/rollouts/browsers.py`` keeps a browser with
its version, and ``telemetry/calls/visitors.py`` sets aside the errors of one busy visitor.
"""
