"""The kind of network that connects the members in a real-process benchmark."""

from dataclasses import dataclass

LOOPBACK_NOTICE = (
    "on the loopback interface, without delay, packet loss, partitions or traffic"
    " counters"
)


@dataclass(frozen=True)
class NetworkConfig:
    """The network settings. By default, hosts are namespaces with no added delay."""

    delay_ms: float = 0.0
    """The one-way delay between any two hosts."""
    jitter_ms: float = 0.0
    """The maximum random deviation from the delay. Jitter never reorders packets."""
    loopback: bool = False
    """Whether the members share the loopback interface instead of using namespaces."""

    @property
    def name_suffix(self) -> str:
        """The suffix for result names, such as ``-delay2ms`` or ``-loopback``."""
        if self.loopback:
            return "-loopback"
        if not self.delay_ms:
            return ""
        jitter = f"-jitter{self.jitter_ms:g}ms" if self.jitter_ms else ""
        return f"-delay{self.delay_ms:g}ms{jitter}"

    @property
    def footnote(self) -> str:
        """The note to print below a table, which is empty for the default network."""
        if self.loopback:
            return f"\nMembers ran {LOOPBACK_NOTICE}.\n"
        if not self.delay_ms:
            return ""
        jitter = f" ± {self.jitter_ms:g}" if self.jitter_ms else ""
        return f"\nOne-way delay between members: {self.delay_ms:g}{jitter} ms.\n"


DEFAULT_NETWORK = NetworkConfig()
