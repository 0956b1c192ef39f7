"""`depalmactl`, the command line."""

import gc

# Imports create many objects and no garbage; searching them for cycles again and again would slow every command.
gc.set_threshold(50_000)
