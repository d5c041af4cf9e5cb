"""Rendering the lab's page."""
