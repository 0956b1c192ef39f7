"""Makes the levels of the caller's loggers hold in its tasks.

`logging` is imported only where it is used, because every worker loads this file.
"""

from __future__ import annotations

from itertools import islice

_MOST_LOGGERS = 100


def of_caller() -> dict[str, int]:
    """In the caller: returns the levels that it has set, by the names of their loggers, if those are printable."""
    import logging

    levels = {}
    if logging.root.level != logging.WARNING:
        levels["root"] = int(logging.root.level)
    for logger in list(logging.root.manager.loggerDict.values()):
        if isinstance(logger, logging.Logger) and logger.level and logger.name.isprintable():
            levels[logger.name] = int(logger.level)
    return levels if len(levels) <= _MOST_LOGGERS else dict(islice(levels.items(), _MOST_LOGGERS))


class CallerLevels:
    """In a worker: the levels of the job that runs."""

    def __init__(self) -> None:
        self.applied: dict[str, int] = {}
        self._replaced: dict[str, int] = {}  #: the levels that these loggers had before

    def apply(self, levels: dict[str, int]) -> None:
        """Sets the levels of a job in the place of those of the job before."""
        import logging

        for name, level in self.applied.items():
            logger = logging.getLogger(name)
            if logger.level == level:  # Otherwise a module has chosen its own since.
                logger.setLevel(self._replaced[name])
        self._replaced = {name: logging.getLogger(name).level for name in levels}
        for name, level in levels.items():
            logging.getLogger(name).setLevel(level)
        self.applied = levels

        # Records go to stderr through the handler of last resort. A handler on the root logger would turn a task's
        # own call of `basicConfig` into one that does nothing.
        if logging.lastResort is not None:
            logging.lastResort.setLevel(logging.NOTSET if levels else logging.WARNING)
            logging.lastResort.setFormatter(logging.Formatter(logging.BASIC_FORMAT) if "root" in levels else None)
