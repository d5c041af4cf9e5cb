"""The package of the files that `paxos._own_files` has imported.

`pickle` finds a class by importing its module. A new process of `multiprocessing` gets its parent's
`sys.path`, in which the directories of those files follow this one.
"""

import sys
from pathlib import Path

_directories = sys.path[sys.path.index(str(Path(__file__).parent)) + 1 :]

__path__ = _directories[::-1]  # of two files with one name, the later one has replaced the other
