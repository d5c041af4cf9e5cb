"""Code shared by the simulator and the explorer: clusters, invariants and scenario files.

`sim` and `verify` drive the same production classes in different ways. Each can replay a run that
the other found, because both use the same nodes (`cluster`), the same safety properties
(`invariants`, plus `log_checker` for a log) and the same text format (`commands`, `transcript`,
`syntax`).
"""
