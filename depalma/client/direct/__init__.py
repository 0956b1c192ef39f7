"""Calls that skip the log (`durable=False`): the client sends them to their hosts, and does their bookkeeping."""
