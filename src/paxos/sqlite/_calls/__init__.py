"""The connection as one command or query sees it, with the rules enforced."""
