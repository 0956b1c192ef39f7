"""CSV: what programs and spreadsheets are given."""

from __future__ import annotations

import csv
import io
from datetime import date, datetime

import pytest

from depalma.ctl.render.csv_output import CSV_FORMATS, time_cell, write_csv

AT = 1_795_670_629.223
LOCAL = f"{datetime.fromtimestamp(AT):%Y-%m-%d %H:%M:%S}"


@pytest.mark.parametrize(
    ("csv_format", "expected"),
    [
        ("csv", "a,b\ngrün,2.302\n-3,\n2026-11-26T05:23:49.223Z,2026-11-26\n1.10,007\n"),
        ("csv-us", f"\ufeffa,b\r\ngrün,2.302\r\n-3,\r\n{LOCAL},2026-11-26\r\n'1.10,'007\r\n"),
        ("csv-de", f"\ufeffa;b\r\ngrün;2,302\r\n-3;\r\n{LOCAL};2026-11-26\r\n'1.10;'007\r\n"),
    ],
)
def test_numbers_and_times(csv_format, expected, capsysbinary):
    pages = [[["grün", 2.302], [-3, time_cell(None)]], [[time_cell(AT), date(2026, 11, 26)], ["1.10", "007"]]]
    write_csv(csv_format, "ab", pages)
    assert capsysbinary.readouterr().out.decode() == expected


@pytest.mark.parametrize("csv_format", CSV_FORMATS)
@pytest.mark.parametrize("separator", ",;\t")
def test_no_text_becomes_a_formula_wherever_the_reader_splits(csv_format, separator, capsysbinary):
    formulas, others = ["=1+1", "+x", "-x", "@SUM(A1)", " =1", "\t=1"], ["a;=1", "a,=1", "a\t=1", 'a"\r=1', "a\n=1"]
    write_csv(csv_format, ["name"], [[[text] for text in formulas + others]])
    _, *rows = csv.reader(io.StringIO(capsysbinary.readouterr().out.decode(), newline=""), delimiter=separator)
    assert rows == [["'" + text] for text in formulas] + [[text] for text in others]
