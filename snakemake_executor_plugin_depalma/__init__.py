"""Snakemake finds executors by the name of their package."""

from depalma.integrations.snakemake_executor import Executor, ExecutorSettings, common_settings

__all__ = ["Executor", "ExecutorSettings", "common_settings"]
