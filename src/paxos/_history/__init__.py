"""What exists only to read the data, or to replay the log entries, of earlier releases.

This file imports nothing, so each module can sit at the layer of its callers.
"""
