"""``python -m tests.simulation.mutations``; see ``runner``."""

import sys

from tests.simulation.mutations.runner import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
