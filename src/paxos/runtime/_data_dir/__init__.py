"""Creating, recovering and inspecting a node's data directory."""
