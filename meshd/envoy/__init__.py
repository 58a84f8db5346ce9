"""Translates a proxy's snapshot into Envoy's own configuration, for proxies that use Envoy to carry the traffic. Pure.

``resources.py`` translates a snapshot to listeners, routes, filters, clusters and secrets. It reports each setting that
has another effect with Envoy as a ``Difference``, which becomes a finding. An unsupported policy refuses the requests
that it covers, and a part that raises ``ConfigError`` fails closed. Otherwise Envoy would allow more than the
configuration does. ``tests/envoy/test_fields.py`` requires every snapshot field to be used, rejected, reported, or
exempted with a reason.

* ``filters/delegation.py`` lets Envoy ask the supervisor about the policies that it lacks.
* ``networks.py`` reaches instances in other networks through internal listeners.
* ``patches/`` applies EnvoyFilters to the translated resources.
* ``ecds.py`` then moves the HTTP filters out of their listeners, so that a change reaches open connections.
* ``slots.py`` lets each route table select these filters, so that routes and policies change together.
* ``references.py`` finds the secrets that the translated resources name. Envoy gets these.

Envoy gets its resources as JSON from ``runtime/``, which also runs the Envoy process.
"""
