"""
The chat layer: messages, rooms, presence and receipts, built on the replicated log.
"""
