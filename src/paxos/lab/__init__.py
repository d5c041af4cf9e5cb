"""The lab: an interactive web page that visualizes runs of this library.

`play.answer` takes a click and returns the whole page. It runs in a local server (`paxos lab`), or
in the reader's browser (`site`).
"""
