"""Starts proxies in a Kubernetes cluster for each Gateway of the Gateway API, and a Service in front of them.

``objects.py`` computes the wanted objects,
and ``controller.py`` writes them to the cluster.
"""
