"""The files of a database, their contents as chunks, and the raw connections to them."""
