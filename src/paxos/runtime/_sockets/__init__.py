"""Dialing, listening, and the frames on a connection."""
