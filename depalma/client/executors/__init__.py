"""Futures and executors, as `concurrent.futures` and asyncio have them."""
