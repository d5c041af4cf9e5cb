"""The schemas of a typed machine, and the encoding of its state in parts."""
