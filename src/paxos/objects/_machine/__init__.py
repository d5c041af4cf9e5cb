"""The state of `paxos.objects._machine.machine.Objects`, and its methods by subject.

These modules do not import future annotations, because evaluating strings slows the import.
"""
