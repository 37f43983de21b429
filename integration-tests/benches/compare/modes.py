"""The tables of each mode other than the full comparison."""

from collections.abc import Callable
from typing import NamedTuple

import availability_tables as availability
import encryption
import erasure
import failover_tables as failover
import hadoop_tables as hadoop
import mount
import production
import python
import s3
import security_tables as security
import small
import tables
from figures import Figures
from tables import Table


class Mode(NamedTuple):
    """Recognises a mode's figures, and formats them."""

    has_figures: Callable[[Figures], bool]
    published: Callable[[Figures], list[Table]]
    details: Callable[[Figures], list[Table]]

    def in_full(self, figures: Figures) -> str:
        """The text for the terminal, which adds the details."""
        return tables.write(figures, [*self.published(figures), *self.details(figures)])


MODES = {
    "production": Mode(production.has_figures, production.published, production.details),
    "large-files": Mode(tables.has_large_files, tables.large_files, tables.large_file_details),
    "small-files": Mode(small.has_figures, small.published, small.details),
    "high-availability": Mode(availability.has_figures, availability.published, availability.details),
    "failover": Mode(failover.has_figures, failover.published, availability.details),
    "hadoop": Mode(hadoop.has_figures, hadoop.published, hadoop.details),
    "s3": Mode(s3.has_figures, s3.published, s3.details),
    "mount": Mode(mount.has_figures, mount.published, mount.details),
    "python": Mode(python.has_figures, python.published, python.details),
    "erasure": Mode(erasure.has_figures, erasure.published, erasure.details),
    "security": Mode(security.has_figures, security.published, security.details),
    "encryption": Mode(encryption.has_figures, encryption.published, encryption.details),
}
"""By the name of the mode's option, tables and JSON file."""
