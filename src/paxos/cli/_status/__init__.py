"""`paxos status`: what it shows about the replies that `cli.status` collects."""
