"""Makes the levels of the caller's loggers hold in its tasks.

`logging` is imported only where it is used, because every worker loads this file.
"""

from __future__ import annotations

from depalma.model.log_levels import LOG_LEVELS, format_levels, parse_levels


def variables() -> dict[str, str]:
    """In the caller: returns the environment variable that carries the levels of its loggers to its jobs; empty if it
    has set none.
    """
    import logging

    levels = {}
    if logging.root.level != logging.WARNING:
        levels["root"] = logging.root.level
    for logger in list(logging.root.manager.loggerDict.values()):
        if isinstance(logger, logging.Logger) and logger.level:
            levels[logger.name] = logger.level
    return {LOG_LEVELS: format_levels(levels)} if levels else {}


class CallerLevels:
    """In a worker: the levels of the job that runs."""

    def __init__(self) -> None:
        self.applied = ""  #: the value of the variable
        self._replaced: dict[str, int] = {}  #: the levels that these loggers had before

    def apply(self, text: str) -> None:
        """Sets the levels of a job in the place of those of the job before. Errors: ValueError."""
        import logging

        levels = parse_levels(text)
        for name, level in parse_levels(self.applied).items():
            logger = logging.getLogger(name)
            if logger.level == level:  # Otherwise a module has chosen its own since.
                logger.setLevel(self._replaced[name])
        self._replaced = {name: logging.getLogger(name).level for name in levels}
        for name, level in levels.items():
            logging.getLogger(name).setLevel(level)
        self.applied = text

        # Records go to stderr through the handler of last resort. A handler on the root logger would turn a task's
        # own call of `basicConfig` into one that does nothing.
        if logging.lastResort is not None:
            logging.lastResort.setLevel(logging.NOTSET if levels else logging.WARNING)
            logging.lastResort.setFormatter(logging.Formatter(logging.BASIC_FORMAT) if "root" in levels else None)
