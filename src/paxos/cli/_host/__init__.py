"""The commands for nodes and their data: `node`, `init`, `backup`, `repair` and others."""
