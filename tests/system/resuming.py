"""Jobs with a checkpoint, and how a test takes their host away."""

import os

#: The first attempt waits to be ended; a later one prints what it has found.
SHOW_OR = 'if [ "$DEPALMA_ATTEMPT" != 1 ]; then cat ckpt/*; exit; fi; '
IDLE = "; echo ready; while :; do sleep 0.05; done"


def evicting(ctl, client, wait_until):
    """Returns a function that takes the host of a job's first task away, once all tasks have printed `ready`."""

    def evict(job):
        wait_until(job.tasks, lambda tasks: all(task.state == "running" for task in tasks))
        wait_until(lambda: all("ready" in job.logs(task.index) for task in job.tasks()))
        host = job.tasks()[0].host
        ctl("host", "drain", host, "--deadline", "0")
        try:
            job.wait(60)
        finally:
            client.undrain_host(host)
        assert job.tasks()[0].host != host

    return evict


def shell(client, line, **options):
    return client.command(["sh", "-c", line], checkpoint="ckpt", env={"PATH": os.defpath}, **options)


def attempts(job):
    return [attempt.state for attempt in job.tasks()[0].attempts]
