"""The layers of `paxos.objects.machine.Objects`. Each derives from the one below it."""
