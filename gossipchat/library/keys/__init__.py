"""
Which member owns a key, by consistent hashing over the member list.

Start reading at ``hashing``. ``member_view`` follows the list, and ``ownership`` tells
a program which keys its member gains and loses. The member's side of that is in
``gossipchat.cluster.handover``.
"""
