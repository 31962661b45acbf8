"""Refines the relative pose of one pair."""
