"""Adds sidecars to pods, for the webhook and for ``meshd inject``. Input and output are plain JSON. Pure.

``selection.py`` selects the pods, and ``pod.py`` adds the sidecar. The other modules each compute one part
of the result. Annotations and labels have the same meaning as in Istio, so existing pods need no changes.

Source: ``pkg/kube/inject`` of Istio, and ``injection-template.yaml`` of its chart.
"""
