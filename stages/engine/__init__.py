"""Runs the stages: settings, workflow, plan, and the run folder with its results."""
