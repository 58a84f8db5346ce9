"""ingress-nginx: the gateway serves that controller's Ingresses, with its annotations, snippets and defaults.

Begin with ``model/groups.py``, which converts Ingresses to VirtualServices and Gateways. What those cannot express
becomes a ``NginxLocation`` of the snapshot, which ``filters/filter.py`` runs. ``model/support.py`` lists what meshd does
with each annotation and directive.

``compiler.py`` adds the clusters and the listener settings, and ``analyzers.py`` finds annotations without effect.
"""
