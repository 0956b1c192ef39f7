"""Rebuilds the exception of a task, and adds what only this side knows: the missing package, the other Python."""

from __future__ import annotations

import json
import pickle
import re
import sys
from functools import partial

from depalma.model.output import error_advice
from depalma.shipping import exception_parts, installed, merging_keys, results
from depalma.shipping.exception_parts import add_note, set_field
from depalma.shipping.results import Data
from depalma.upgrades.pickled_errors import whole_exception


def remote_exception(data: Data, host: str, traceback: str) -> BaseException | None:
    """Rebuilds the exception that a function raised from the bytes of its result, and adds advice for common
    mistakes."""
    details = results.details_of(data)
    if "exceptions" not in details:
        return whole_exception(data, traceback, exception_parts.stand_in)
    python = details["python"]
    errors = exception_parts.put_together(details["exceptions"], partial(results.loads, python=python))
    for error in errors:
        # An exception with a remote traceback comes from a nested task, and has got its advice already.
        is_new = not any(is_remote_traceback(note) for note in getattr(error, "__notes__", ()))
        if isinstance(error, ModuleNotFoundError) and error.name and is_new:
            text = f"{error.msg} on {host}. {_advice(error.name, python, details.get('project', ''))}"
            set_field(error, "msg", text)
            set_field(error, "args", (text,))
        if is_new and (name := _missing_global(error, traceback)):
            add_note(error, _advice_on_global(name))
        if is_new and (advice := _advice_on_futures(error, traceback)):
            add_note(error, advice)
        if is_new and _is_of_old_cloudpickle(error):
            add_note(error, "The job's project or image has an old cloudpickle. Functions need version 3.0 or newer.")
        if is_new and (
            advice := error_advice.read_only_advice(f"{type(error).__module__}: {exception_parts.message_of(error)}")
        ):
            add_note(error, f"Hint: {advice}.")
    if python != results.PYTHON:
        add_note(errors[0], f"{host} runs Python {python}, this program Python {results.PYTHON}.")
    return errors[0]


def is_remote_traceback(note: object) -> bool:
    """Returns whether a note of an exception is the traceback that the client has added."""
    return re.match(r"On (\S+|its host):\n", str(note)) is not None


def _advice_on_global(name: str) -> str:
    """Returns why a global of the script was not sent, and what to do about it."""
    return (
        f"The script's global {name} was not sent: a task gets only the globals that its code names, and not "
        f"those named in a text or a file. Pass it as an argument, or add the line `{name}` to the function."
    )


def _advice_on_futures(error: BaseException, traceback: str) -> str:
    """Returns advice for an error that looks as if it comes from a value that has taken the place of a future."""
    message = exception_parts.message_of(error)
    if isinstance(error, AttributeError) and message.endswith("object has no attribute 'result'"):
        return "If that object was a future, the task has got its value instead: leave out `.result()`."
    was_unpickling = "depalma/shipping/" in traceback.rpartition('File "')[2]
    if isinstance(error, TypeError) and "unhashable type" in message and was_unpickling:
        return f"A future in a set, or as a key, needs a value that can be hashed. {merging_keys.ADVICE}."
    return ""


def _is_of_old_cloudpickle(error: BaseException) -> bool:
    """Returns whether a pickle has named a function that the worker's cloudpickle lacks."""
    return isinstance(error, AttributeError) and "module 'cloudpickle." in exception_parts.message_of(error)


def _missing_global(error: BaseException, traceback: str) -> str | None:
    """Returns the name of the script's global whose absence seems to have made a task fail; None if the error does not
    look like that.
    """
    message = exception_parts.message_of(error)
    is_failed_lookup = (
        (isinstance(error, NameError) and "is not defined" in message)  # `eval`, annotations, pandas' `query`
        or (isinstance(error, KeyError) and re.search(r"globals\(\)|numexpr", traceback))
        or (isinstance(error, AttributeError) and "module '__main__'" in message)  # `getattr`, `pickle.load`
        or (isinstance(error, pickle.PicklingError) and "__main__" in message)  # an inner class without the outer
    )
    if not is_failed_lookup:
        return None
    script = vars(sys.modules["__main__"])
    named: list[str] = re.findall(r"(?:'(?!__main__)|__main__\.|lookup )(\w+)['.]", message)
    return next((name for name in named if name in script and not name.startswith("__")), None)


def _advice(module: str, python: str, project: str) -> str:
    """Returns advice on how to provide a module that a task could not import."""
    top = module.partition(".")[0]
    if top in sys.stdlib_module_names:
        return f"Its Python {python} lacks this part of the standard library; this program runs on {results.PYTHON}."
    from depalma.client.project.workspace import members_with  # loads the parser of TOML

    if members := members_with(module):
        return f"It was not installed: {error_advice.member_advice(members, in_python=True)}."
    requirement = installed.requirement_for(module)
    how = error_advice.module_advice(requirement or top, json.loads(project) if project else None, in_python=True)
    if requirement:
        return f"It belongs to the package {requirement}: {how}."
    return f"If it is a package, {how}. If it is your own, name it in an import statement."
