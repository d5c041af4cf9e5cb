"""Settings of real servers and clients that the simulator shares."""

LARGEST_COMMAND_BYTES = (256 + 4) << 10
"""Room for a value of 256 KiB, and for its key and the rest of its call.

A vote is written in one piece, so a much larger command would delay everything behind it.
"""

DEFAULT_TIMEOUT = 10.0
"""The default timeout of a call, in seconds."""

SILENCE_TIMEOUTS = 2.5
"""How many election timeouts a client waits for a reply before it tries another node.

By then, a hung leader has been replaced.
"""

DEFAULT_QUERY_SECONDS = 5.0
"""How long a query may run. No caller can raise it, because other queries wait meanwhile."""

DEFAULT_COMMAND_SECONDS = 15.0
"""How long a command may run on the leader."""
