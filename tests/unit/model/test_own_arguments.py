"""The line of a map has no arguments of its own, so one that reads them must not run with empty ones."""

import pytest

from depalma.model import JobSpec
from depalma.model.submission.map_template import TemplateError
from depalma.model.submission.typed_commands import argv_of


@pytest.mark.parametrize(
    "line",
    ["gzip $1", 'cp "${1}" out', 'fit "$@"', "echo $(cat $2) {}", "set -e; fit $1", "log() { echo $*; }; log x >$1"],
)
def test_a_line_that_reads_its_arguments_is_refused(line):
    with pytest.raises(TemplateError, match=r"write \{\} or"):
        argv_of(JobSpec(kind="command", line=line), "a")


@pytest.mark.parametrize(
    "line",
    ["awk '{print $1}' {}", r'awk "{print \$1}" {}', "f() { echo $1; }; f {}", "set -- {}; echo $1", "{} # $1"],
)
def test_other_dollar_signs_are_the_programs_own(line):
    assert argv_of(JobSpec(kind="command", line=line), "a")[-1] == "a"
