"""What clients know of the program that attaches them to a task's terminal (agent/terminals/viewer.py). [pure]"""

#: Its exit codes: the task's command has ended; the user has detached; somebody else has attached.
ENDED, DETACHED, DISPLACED = 0, 3, 4
#: Input that detaches, so that the task goes on without its user. Unlike a signal it cannot overtake what was typed.
#: No key sends it: UTF-8 has no such byte.
DETACH = b"\xffdetach"
