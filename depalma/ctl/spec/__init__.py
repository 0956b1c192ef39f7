"""From the options and scripts of `submit`, `run`, `map` and `cron add` to the specification of a job."""
