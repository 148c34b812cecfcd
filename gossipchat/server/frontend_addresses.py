"""The addresses at which bookmarks, phones and IRC clients expect a node."""

from functools import cached_property

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.cluster.member.state_files import StateFiles
from gossipchat.server.data_files import FRONTENDS_FILE


class SavedAddresses(Struct, frozen=True, kw_only=True):
    """The contents of ``frontends.json``."""

    ports: dict[str, int] = {}
    """The usual port of each frontend, by the name of its option."""
    lan_port: int | None = None
    """The port on which the owner has opened the web UI to other devices."""
    web_url: str | None = None
    """The web UI's address during the latest run."""


class FrontendAddresses:
    """
    The saved addresses of a node's frontends, which must all share one instance.

    Attributes:
        file: The file that follows them.
    """

    def __init__(self, files: StateFiles) -> None:
        self._files = files
        self.file = files.mirror(FRONTENDS_FILE, lambda: self.saved)

    @cached_property
    def saved(self) -> SavedAddresses:
        """The current values. A node that opens no port never reads the file."""
        return self._files.read(FRONTENDS_FILE, SavedAddresses) or SavedAddresses()

    def update(self, **fields: object) -> None:
        """Change some fields of ``saved``, and write them in the background."""
        updated = replace(self.saved, **fields)
        if updated != self.saved:
            self.saved = updated
            self.file.changed()
