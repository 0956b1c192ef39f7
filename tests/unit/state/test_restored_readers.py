"""A restore closes all that was open to other users, since it cannot know what was closed after the backup."""

from depalma.master.backup.access import Closed, close_all
from depalma.master.state import commands as c
from tests.unit.state.kind_examples import DIGEST, TREE


def test_jobs_schedules_and_data_sets_are_closed_and_listed(bench):
    bench.ok(c.AddUser("", "bob", "user", (), "a" * 12, DIGEST, bench.now + 9000, bench.tick()))
    read = bench.submit(user="ann", readers=("bob",))
    bench.submit(user="ann")
    shared = bench.submit(user="cy", ports=("web",), share=("all",))
    bench.ok(c.AddSchedule("", "nightly", read.spec, "@daily", "UTC", bench.now + 60, bench.tick()))
    bench.ok(c.AddDataSet("", "images", "ann", TREE, 1, 2, bench.tick()))
    bench.ok(c.SetDataSet("", "images", "ann", ("all",), bench.tick()))
    state = bench.state

    assert close_all(state) == (
        Closed("job", str(read.id), "ann", ("bob",)),
        Closed("job", str(shared.id), "cy", (), ("all",)),
        Closed("schedule", "nightly", "ann", ("bob",)),
        Closed("data set", "images", "ann", ("all",)),
    )
    assert read.spec.readers == shared.spec.share == ()
    assert state.schedules["nightly"].spec.readers == state.data_sets["images"].readers == ()
    close_all(bench.twin.state)
