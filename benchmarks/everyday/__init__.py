"""Everyday work on real nodes, compared between two builds.

``comparison.py`` runs ``journeys.py`` in a new process for each build. All modules that the
journeys import use only public commands and APIs, so that they also work with earlier releases.
"""
