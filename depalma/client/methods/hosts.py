"""Methods of both clients about hosts and groups."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any, TypedDict, Unpack

from depalma.client.api_call import ApiCall, api_method
from depalma.client.decoding import decoded, decoded_rows
from depalma.client.jobs.calls import SLICE_S
from depalma.client.output.notebook_display import log_warnings
from depalma.client.routes import gpus as gpu_routes
from depalma.client.routes import groups as group_routes
from depalma.client.routes import hosts as host_routes
from depalma.client.routes import load as load_routes
from depalma.client.submission.job_fields import texts
from depalma.model import HostView
from depalma.model.api.views import GroupView, HostLoad, HostRemoval, Processes
from depalma.model.machines.gpus import GpuView


class HostOptions(TypedDict, total=False):
    """Settings of a host. A setting that is not given keeps its value, or has its default if the host is new."""

    groups: Sequence[str]
    labels: Mapping[str, str | None]  #: set one by one; None removes one (of a host that exists)
    priority: int  #: tasks go to hosts of the highest priority first
    slots: int  #: tasks at once; 0 = what its agent reports
    gpus: int  #: 0 = what its agent reports
    resources: Mapping[str, int]  #: countable resources, set one by one; 0 removes one
    person: str  #: whose workstation it is (of a host that exists); empty = nobody's


class HostMethods:
    """Hosts and groups."""

    @api_method
    def hosts(self) -> ApiCall[list[HostView]]:
        """Returns the hosts."""
        return decoded_rows((yield from host_routes.hosts()), HostView)

    @api_method
    def host(self, name: str) -> ApiCall[HostView]:
        """Returns one host. Errors: Rejected (unknown_host)."""
        return decoded((yield from host_routes.host(name)), HostView)

    @api_method
    def gpus(self, *, host: str = "", model: str = "", state: str = "") -> ApiCall[list[GpuView]]:
        """Returns the GPUs with the tasks that have them: all, or those of a host, a model, or a state such as
        `free`."""
        return [decoded(gpu, GpuView) for gpu in (yield from gpu_routes.gpus(host=host, model=model, state=state))]

    @api_method
    def add_host(self, name: str, **options: Unpack[HostOptions]) -> ApiCall[HostView]:
        """Adds a host, before or after its agent first connects. Errors: Rejected (name_taken, bad_field)."""
        return decoded((yield from host_routes.add(name, _checked(options))), HostView)

    @api_method
    def set_host(self, name: str, **options: Unpack[HostOptions]) -> ApiCall[HostView]:
        """Changes the given settings, from the next placement on; running tasks are not affected."""
        return decoded((yield from host_routes.change(name, _checked(options))), HostView)

    @api_method
    def remove_host(self, name: str, *, force: bool = False) -> ApiCall[HostRemoval]:
        """Removes a host. Errors: Rejected (host_busy) while it has running tasks, unless `force`: then it gets no more
        tasks, and is removed once those that it has are surely dead; they run again elsewhere."""
        answer = yield from host_routes.remove(name, force=force)
        log_warnings(answer)
        return decoded(answer, HostRemoval)

    @api_method
    def set_owner(self, /, name: str, **fields: float | str | bool | None) -> ApiCall[HostView]:
        """Changes the host's OwnerPolicy, field by field. Errors: Rejected, nothing is changed."""
        return decoded((yield from host_routes.change_owner_policy(name, fields)), HostView)

    @api_method
    def drain_host(
        self, name: str, *, deadline_s: float | None = None, reason: str = "", keep_deadline: bool = False
    ) -> ApiCall[HostView]:
        """Stops new tasks from being placed on the host. Running tasks may finish; those that still run after
        `deadline_s` are stopped and requeued. A repeated call replaces the deadline, unless `keep_deadline`."""
        return decoded((yield from host_routes.drain(name, deadline_s, reason, keep_deadline=keep_deadline)), HostView)

    @api_method
    def wait_drained(self, name: str, timeout_s: float | None = None) -> ApiCall[HostView]:
        """Returns when the host is drained, lost or down, or its drain was cancelled. Errors: TimeoutError.

        Only the state `drained` says that other machines have its data. A host that is lost or down has the check
        `data` among its `problems` while any data is on no connected machine.
        """
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        while True:
            slice_s = SLICE_S if deadline is None else max(0.0, min(SLICE_S, deadline - time.monotonic()))
            view = decoded((yield from host_routes.host_when_drained(name, slice_s)), HostView)
            if view.state != "draining" and not view.running:
                return view
            if deadline is not None and time.monotonic() >= deadline:
                raise TimeoutError(f"host {name} is {view.state} after {timeout_s:g} s, with {view.running} tasks")

    @api_method
    def undrain_host(self, name: str) -> ApiCall[HostView]:
        """Lets tasks be placed on the host again."""
        return decoded((yield from host_routes.undrain(name)), HostView)

    @api_method
    def declare_host_lost(self, name: str) -> ApiCall[None]:
        """Moves the tasks of a silent host at once. Only for a machine that is known to be off: if it is merely cut
        off, its tasks then run twice. Errors: Rejected (wrong_state) if its agent is heard."""
        yield from host_routes.declare_lost(name)

    @api_method
    def groups(self) -> ApiCall[list[GroupView]]:
        """Returns the groups, with their hosts and slots."""
        return decoded_rows((yield from group_routes.groups()), GroupView)

    @api_method
    def set_group(self, name: str, hosts: Sequence[str]) -> ApiCall[list[str]]:
        """Replaces the hosts of the group; returns them. Errors: Rejected (unknown_host), nothing is changed."""
        return (yield from group_routes.set_hosts(name, texts("hosts", hosts)))["hosts"]

    @api_method
    def add_to_group(self, name: str, hosts: Sequence[str]) -> ApiCall[list[str]]:
        """Adds hosts to the group; returns all of its hosts."""
        return (yield from group_routes.add_hosts(name, texts("hosts", hosts)))["hosts"]

    @api_method
    def remove_group(self, name: str, hosts: Sequence[str] = (), *, force: bool = False) -> ApiCall[list[str]]:
        """Removes these hosts from the group, or all; returns those that are left.

        Errors: Rejected (group_in_use) if none would be left and queued jobs name it, unless `force`.
        """
        return (yield from group_routes.remove_hosts(name, texts("hosts", hosts), force=force))["hosts"]

    @api_method
    def load(self, host: str | None = None, *, last_s: float | None = None) -> ApiCall[list[HostLoad]]:
        """Returns the measured load of every host, or of one.

        `last_s`: also the load history of so many seconds, 3600 at most, which the agents keep.
        """
        return decoded_rows((yield from load_routes.load(host, last_s))["hosts"], HostLoad)

    @api_method
    def ps(self, job: int | None = None) -> ApiCall[Processes]:
        """Returns the processes of running tasks as their hosts see them."""
        return decoded((yield from load_routes.processes(job)), Processes)


def _checked(options: HostOptions) -> dict[str, Any]:
    """Returns the options as fields of a request, after checking that `groups` is a list of strings."""
    checked: dict[str, Any] = dict(options)
    if "groups" in checked:
        checked["groups"] = texts("groups", checked["groups"])
    return checked
