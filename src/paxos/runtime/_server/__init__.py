"""A node of a replicated log, assembled from the other rooms."""
