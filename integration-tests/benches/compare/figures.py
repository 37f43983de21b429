"""What was measured: values of each round under the name of the row they stand in."""

import json
import math
import os
import statistics

import machine


class Figures:
    """Values by row and unit, in the order in which rows first came."""

    def __init__(self, program, elsewhere):
        self.program = program
        """What is measured. Rounds of another one are not gone on with."""
        self.elsewhere = elsewhere
        """What others measured: compared with, and not kept."""
        self.rows = {}
        self.about = []
        """Sentences that describe the machine and the run."""
        self.rounds = 0
        """How many are complete."""
        self.recording = True
        """Off in the warm-up round."""

    def add(self, row, unit, value):
        """Adds the value of one run."""
        if self.recording:
            self.rows.setdefault((row, unit), []).append(value)

    def most(self, row, unit, value):
        """Keeps the highest value, also of the warm-up."""
        kept = self.rows.setdefault((row, unit), [value])
        kept[0] = max(kept[0], value)

    def median(self, row, unit):
        """The middle value, or None if it was not measured."""
        values = self.rows.get((row, unit)) or self.elsewhere.get((row, unit))
        return statistics.median(values) if values else None

    def save(self, path):
        """Writes all of it to a file, which is never half written."""
        figures = [{"row": row, "unit": unit, "runs": values} for (row, unit), values in self.rows.items()]
        with open(f"{path}.part", "w") as out:
            saved = {"program": self.program, "about": self.about, "rounds": self.rounds, "figures": figures}
            json.dump(saved, out, indent=1)
            out.write("\n")
        os.replace(f"{path}.part", path)

    def load(self, path):
        """Takes what `save` wrote."""
        with open(path) as file:
            saved = json.load(file)
        if saved.get("program") != self.program:
            raise machine.Failed(f"{path} has rounds of {saved.get('program')}, and this is {self.program}")
        self.about, self.rounds = saved.get("about", []), saved["rounds"]
        self.rows = {(figure["row"], figure["unit"]): figure["runs"] for figure in saved["figures"]}

    @classmethod
    def of_finished_run(cls, path: str) -> "Figures":
        """Reads the figures that any program's completed run saved."""
        try:
            with open(path) as file:
                figures = cls(json.load(file)["program"], {})
            figures.load(path)
        except (OSError, ValueError, KeyError) as error:
            raise machine.Failed(f"cannot read results from {path}: {error}") from error
        if not figures.about:
            raise machine.Failed(f"{path} is from a run that did not finish")
        return figures


def shown(value):
    """A figure with about three digits that mean something."""
    if value is None or math.isnan(value):
        return "not measured"
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"
