"""The report of a replay of dead letters."""

from collections import Counter
from dataclasses import dataclass, field


@dataclass
class ReplayReport:
    """What a replay did. `skipped` counts the dead letters that it left, by reason."""

    applied: int = 0
    duplicates: int = 0
    skipped: Counter[str] = field(default_factory=Counter)

    def __str__(self) -> str:
        reasons = ", ".join(f"{reason} {count}" for reason, count in sorted(self.skipped.items()))
        text = f"applied {self.applied}, duplicates {self.duplicates}, skipped {self.skipped.total()}"
        return f"{text} ({reasons})" if reasons else text
