"""`depalma-master` as `python -m depalma.master`."""

import sys

from depalma.master.daemon import main

if __name__ == "__main__":
    sys.exit(main())
