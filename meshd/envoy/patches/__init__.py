"""Applies the patches of EnvoyFilters to the translated resources, as Istio does. Pure.

Source: Istio's ``pilot/pkg/networking/core/envoyfilter``.
"""
