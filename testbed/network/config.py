"""The kind of network that connects the members of a test or a benchmark."""

from dataclasses import dataclass

LOOPBACK_NOTICE = (
    "on the loopback interface, without delay, packet loss, partitions or traffic"
    " counters"
)

SLOW_HOST_INDEX = 1
"""The host that is behind the slow link if there is only one. Host 0 is the seed."""


@dataclass(frozen=True)
class NetworkConfig:
    """The network settings. By default, hosts are namespaces with no added delay."""

    delay_ms: float = 0.0
    """The one-way delay between any two hosts."""
    jitter_ms: float = 0.0
    """The maximum random deviation from the delay. Jitter never reorders packets."""
    loss_percent: float = 0.0
    """The share of IP packets that are lost on every path that has the delay."""
    one_slow_host: bool = False
    """Whether the delay and loss apply only to the paths to and from one host."""
    first_nat_host: int | None = None
    """The index from which each host is behind a masquerading router of its own."""
    loopback: bool = False
    """Whether the members share the loopback interface instead of using namespaces."""
    static_arp: bool = False
    """Whether every host knows the others' MAC addresses from the start. The kernel
    copies each ARP request to every host, which with 250 hosts adds up to 15 million
    packets, and all hosts share one ARP table."""

    @classmethod
    def satellite(cls, *, one_slow_host: bool) -> "NetworkConfig":
        """Describe a geostationary satellite link: a 640 ms round trip and 5% loss."""
        return cls(delay_ms=320.0, loss_percent=5.0, one_slow_host=one_slow_host)

    def is_sole_slow_host(self, index: int) -> bool:
        """Return whether the host with this index is the only one that is delayed."""
        return self.one_slow_host and index == SLOW_HOST_INDEX

    def is_behind_nat(self, index: int) -> bool:
        """Return whether the host with this index is behind a router."""
        return self.first_nat_host is not None and index >= self.first_nat_host

    @property
    def name_suffix(self) -> str:
        """The suffix for result names, such as ``-delay2ms`` or ``-loopback``."""
        if self.loopback:
            return "-loopback"
        if not self.delay_ms:
            return ""
        jitter = f"-jitter{self.jitter_ms:g}ms" if self.jitter_ms else ""
        loss = f"-loss{self.loss_percent:g}" if self.loss_percent else ""
        scope = "-one" if self.one_slow_host else ""
        return f"-delay{self.delay_ms:g}ms{jitter}{loss}{scope}"

    @property
    def footnote(self) -> str:
        """The note to print below a table, which is empty for the default network."""
        if self.loopback:
            return f"\nMembers ran {LOOPBACK_NOTICE}.\n"
        if not self.delay_ms:
            return ""
        jitter = f" ± {self.jitter_ms:g}" if self.jitter_ms else ""
        loss = f", with {self.loss_percent:g}% packet loss" if self.loss_percent else ""
        scope = "to and from one member" if self.one_slow_host else "between members"
        return f"\nOne-way delay {scope}: {self.delay_ms:g}{jitter} ms{loss}.\n"


DEFAULT_NETWORK = NetworkConfig()
