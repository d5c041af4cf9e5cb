"""The base classes of `paxos.objects.machine.Objects`. Each adds one feature to `store`."""
