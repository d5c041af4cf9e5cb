"""Bootstrapping a new cluster, empty or from a backup."""
