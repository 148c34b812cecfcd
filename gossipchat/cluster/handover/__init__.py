"""
Hand the keys that a program follows from one member to the next, in order.

The member list says who *owns* a key. A member *holds* a key from the moment it may
give it to its program until the program has finished with its loss. Before an owner
holds a key, it asks the members that could still hold it, and waits for their release
and their rows. There is no coordinator, and ``grace`` bounds every wait.

- ``holding`` has the keys of one subscription, and ``followed_keys`` their owners.
- ``messages`` has the report that members exchange, in internal requests.
- ``contact`` has what one other member has reported, and what we owe it.
- ``exchange`` sends and receives the reports.
- ``catch_up`` notices that the member has been paused, and waits until it is current.
- ``followers`` decides whom to ask, and which keys may have been taken.
- ``machine`` gives the keys to the program, and decides about their requests.

See docs/explanation/handover.md for the design.
"""
