"""How stored values that do not fit their declared type are reported, or kept."""
