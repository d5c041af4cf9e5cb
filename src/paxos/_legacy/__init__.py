"""What only programs written for earlier releases use. It keeps working without a warning.

| Module | Keeps |
|---|---|
| `paths` | the import paths of modules that have moved |
| `exports` | the names that a module no longer defines |
| `names` | the old names of parameters, attributes, hooks and command-line options |
| the others | functions and members that are more than a rename |

Readers of old formats and fallbacks for older nodes are live code: see `paxos.codec.compatibility`.
"""
