"""
Register ``twistd gossipchat``.

twistd may import every plugin when it starts, so this module refers to the
implementation by name instead of importing it.
"""

from twisted.application.service import ServiceMaker

gossipchat = ServiceMaker(
    name="gossipchat",
    module="gossipchat.tap",
    description="Cluster membership and peer-to-peer chat.",
    tapname="gossipchat",
)
