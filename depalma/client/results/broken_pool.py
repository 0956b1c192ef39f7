"""The error of an executor's call whose worker has died. It is imported only then, as its base is slow to import."""

from concurrent.futures import process

from depalma.errors import JobFailed


class BrokenProcessPool(JobFailed, process.BrokenProcessPool):
    """What programs for `ProcessPoolExecutor` and loky catch. Unlike those, the executor takes further calls."""
