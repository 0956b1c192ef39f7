"""Methods of both clients about the order of jobs: limits, quotas, shares and ageing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Unpack

import msgspec

from depalma.client import specs
from depalma.client.api_call import ApiCall, api_method
from depalma.client.calls import send, typed
from depalma.client.http.transport import segment
from depalma.client.specs import JobOptions
from depalma.model.policy_views import OrderView, TrialView
from depalma.model.storage import StorageView


class SchedulingPolicyMethods:
    """Limits, quotas, shares and ageing."""

    @api_method
    def order(self) -> ApiCall[OrderView]:
        """Returns the limits, the users with their shares, and ageing."""
        return (yield from typed("/v1/order", OrderView))

    @api_method
    def storage(self) -> ApiCall[StorageView]:
        """Returns how full the store is, and each user's bytes, quota, and largest jobs and data sets."""
        return (yield from typed("/v1/storage", StorageView))

    @api_method
    def set_order(self, *, half_life_s: float | None = None, age_s: float | None = None) -> ApiCall[None]:
        """Changes how fast past usage decays, and after how long without a task a priority gets one (0: never).

        What is None stays. Errors: Rejected.
        """
        values = {"half_life_s": half_life_s, "age_s": age_s}
        yield from send("PATCH", "/v1/order", {name: value for name, value in values.items() if value is not None})

    @api_method
    def set_limit(self, kind: str, name: str, limit: int | None) -> ApiCall[None]:
        """Lets at most `limit` tasks of a `tag`, a `user` (`*`: each) or a `group` be on hosts at once; None: no limit.

        Errors: Rejected.
        """
        yield from _put_or_delete(f"/v1/limits/{segment(kind)}/{segment(name)}", "limit", limit)

    @api_method
    def set_quota(self, kind: str, name: str, most: Mapping[str, float] | None) -> ApiCall[None]:
        """Limits what the tasks of a `tag`, a `user` (`*`: each) or a `group` have at once, in the whole cluster, of
        `slots`, `gpus`, `memory_bytes` and resources, and what they store (`storage_bytes`). None: no quota.

        Errors: Rejected.
        """
        path = f"/v1/quotas/{segment(kind)}/{segment(name)}"
        yield from _put_or_delete(path, "most", None if most is None else dict(most))

    @api_method
    def set_share(self, user: str, weight: float) -> ApiCall[None]:
        """Sets a user's weight: within a priority, users get slots in proportion to theirs. Errors: Rejected."""
        yield from send("PUT", f"/v1/shares/{segment(user)}", {"weight": weight})

    @api_method
    def dry_run(
        self, argv: Sequence[str], *, array: int | str | None = None, **options: Unpack[JobOptions]
    ) -> ApiCall[TrialView]:
        """Returns where and when such a command would run; nothing is submitted. Errors: Rejected."""
        spec = specs.command_job(argv, indices=array, options=options).spec
        return msgspec.convert((yield from send("POST", "/v1/trials", msgspec.to_builtins(spec))), TrialView)


def _put_or_delete(path: str, name: str, value: object) -> ApiCall[None]:
    yield from send("DELETE", path, None) if value is None else send("PUT", path, {name: value})
