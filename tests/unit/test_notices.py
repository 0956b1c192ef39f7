"""Which warnings of tasks reach the logger of a Python program."""

from depalma.client.output.notices import Notices


def test_warnings_that_differ_only_in_numbers_leave_room_for_another(caplog):
    notices = Notices(None, echo_by_default=False)
    for index in range(20):
        notices.show_warning(9, f"task 9.{index}", f"task 7.{index} has resumed")
    notices.show_warning(9, "task 9.20", "a file is lost")
    assert [message.rpartition(": ")[2] for message in caplog.messages[4:]] == [
        "task 7.4 has resumed",
        "a file is lost",
    ]


def test_the_warnings_of_a_job_end_although_all_differ(caplog):
    notices = Notices(None, echo_by_default=False)
    for name in "abcdefghij":
        notices.show_warning(9, "task 9.0", f"{name} is lost")
    assert len(caplog.messages) == 5
