"""For an application that runs in its node's process."""
