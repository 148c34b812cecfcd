"""Carry out the effects on a member's transfer connections."""

from gossipchat.cluster.member.driver import Driver
from gossipchat.cluster.member.net.links.transfers import TransferManager
from gossipchat.cluster.transfers import events


def perform_transfer_effects(driver: Driver, manager: TransferManager) -> None:
    """Make a driver pass the effects on transfer connections to their manager."""

    def abandon(item: events.TransferFramesReceived | events.SendTransferFrame) -> None:
        manager.end(item.connection, "error")
        driver.feed(events.TransferEnded(item.connection))

    driver.add_handlers(
        {
            events.DialTransfer: lambda dial: manager.dial(dial.peer, dial.address),
            events.TrustTransfer: lambda trust: manager.trust(trust.connection),
            events.SendTransferFrame: lambda send: manager.write(
                send.connection, send.frame, send.ack
            ),
            events.EndTransfer: lambda end: manager.end(end.connection, end.reason),
        }
    )
    driver.tolerate_failures(events.EndTransfer)
    driver.tolerate_failures(
        events.TransferFramesReceived, events.SendTransferFrame, clean_up=abandon
    )
