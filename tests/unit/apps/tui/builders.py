"""Build the results that the node sends to the terminal UI."""

from gossipchat.api import schema


def receipt_for(
    message_id: str, conversation: str, *, have: int, of: int
) -> schema.ReceiptInfo:
    state = (
        schema.DeliveryState.DELIVERED if have == of else schema.DeliveryState.PARTIAL
    )
    return schema.ReceiptInfo(
        id=message_id,
        conversation=schema.ConversationId(conversation),
        state=state,
        is_complete=have == of,
        text="",
        have=tuple(map(str, range(have))),
        of=of,
        members=of,
    )
