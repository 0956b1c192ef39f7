"""Methods of both clients about the scheduling policy: limits, quotas, shares and ageing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Unpack

import msgspec

from depalma.client.api_call import ApiCall, api_method
from depalma.client.decoding import decoded
from depalma.client.routes import scheduling_policy as policy_routes
from depalma.client.routes import storage as storage_routes
from depalma.client.routes import submissions
from depalma.client.submission import specs
from depalma.client.submission.specs import JobOptions
from depalma.model.api.cluster_views import OrderView, TrialView
from depalma.model.data.storage import StorageView


class SchedulingPolicyMethods:
    """Limits, quotas, shares and ageing."""

    @api_method
    def order(self) -> ApiCall[OrderView]:
        """Returns the limits, the users with their shares, and ageing."""
        return decoded((yield from policy_routes.policy()), OrderView)

    @api_method
    def storage(self) -> ApiCall[StorageView]:
        """Returns how full the store is, and each user's bytes, quota, and largest jobs and data sets."""
        return decoded((yield from storage_routes.storage()), StorageView)

    @api_method
    def set_order(self, *, half_life_s: float | None = None, age_s: float | None = None) -> ApiCall[None]:
        """Changes how fast past usage decays, and how long a low priority waits until it may start one task.

        An `age_s` of 0 turns ageing off. An argument that is None keeps its value. Errors: Rejected.
        """
        yield from policy_routes.change(half_life_s=half_life_s, age_s=age_s)

    @api_method
    def set_limit(self, kind: str, name: str, limit: int | None) -> ApiCall[None]:
        """Lets at most `limit` tasks of a `tag`, a `user` (`*`: each) or a `group` be on hosts at once; None: no limit.

        Errors: Rejected.
        """
        yield from policy_routes.set_limit(kind, name, limit)

    @api_method
    def set_quota(self, kind: str, name: str, most: Mapping[str, float | None] | None) -> ApiCall[None]:
        """Limits what the tasks of a `tag`, a `user` (`*`: each) or a `group` have at once, in the whole cluster, of
        `slots`, `gpus`, `memory_bytes` and resources, and what they store (`storage_bytes`).

        The limits that `most` does not name stay. `{"gpus": None}` lifts one, and None removes the whole quota.
        Errors: Rejected.
        """
        yield from policy_routes.set_quota(kind, name, most)

    @api_method
    def set_share(self, user: str, weight: float) -> ApiCall[None]:
        """Sets a user's weight.

        Within one priority, users get slots in proportion to their weights. Errors: Rejected.
        """
        yield from policy_routes.set_share(user, weight)

    @api_method
    def dry_run(
        self, argv: Sequence[str], *, array: int | str | None = None, **options: Unpack[JobOptions]
    ) -> ApiCall[TrialView]:
        """Returns where and when such a command would run; nothing is submitted. Errors: Rejected.

        What would be reused is told by `Graph.dry_run`, which sends the files.
        """
        spec = specs.command_job(argv, indices=array, options={**options, "reuse": False}).spec
        return decoded((yield from submissions.trial(msgspec.to_builtins(spec))), TrialView)
