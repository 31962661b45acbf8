"""The error at which a run has stopped, as its run folder keeps it for the report."""

from __future__ import annotations

from dataclasses import dataclass

from epitransfer.pipeline.core.errors import EpiTransferError


@dataclass(frozen=True, slots=True)
class RunStop:
    """The stage that did not finish, and the fields of each problem."""

    stage: str
    problems: list[dict[str, str]]

    @classmethod
    def of(cls, stage: str, error: EpiTransferError) -> RunStop:
        """With the further problems of the error."""
        return cls(stage, [problem.to_json() for problem in (error, *error.others)])
