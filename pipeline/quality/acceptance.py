"""Whether a map meets `[accept]`: the one record that terminal, pages, files and datasets read."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Criterion:
    """One limit, tested."""

    is_met: bool
    text: str  # with the figure, its evidence and the limit
    remedy: str = ""  # what would pass, for the operator


@dataclass(frozen=True, slots=True)
class Acceptance:
    """All limits of a workflow, tested on one map."""

    criteria: tuple[Criterion, ...]

    @property
    def is_accepted(self) -> bool:
        """Whether the map meets them all."""
        return all(criterion.is_met for criterion in self.criteria)

    @property
    def answer(self) -> str:
        """The result in one or two words."""
        return "Accepted" if self.is_accepted else "Not accepted"

    @property
    def reason(self) -> str:
        """The limits that decide: those that are missed, or else all."""
        return "; ".join(criterion.text for criterion in self.criteria if criterion.is_met == self.is_accepted)

    @property
    def remedy(self) -> str:
        """What would pass the limits that are missed."""
        return "; ".join(dict.fromkeys(one.remedy for one in self.criteria if one.remedy and not one.is_met))

    def __str__(self) -> str:
        return f"{self.answer}: {self.reason}."


def acceptance_fields(acceptance: Acceptance | None) -> dict[str, bool | str | None]:
    """The keys of a JSON object; both are null without the section."""
    if acceptance is None:
        return {"accepted": None, "acceptance": None}
    return {"accepted": acceptance.is_accepted, "acceptance": str(acceptance)}
