"""
Create, join, leave and administer a team.

Start reading at ``enrollment``, ``invites`` and ``team_admin``. For servers and hosted
devices, see ``servers``, ``hosting`` and ``host``. The rules that all of them follow
are in ``gossipchat.chat.team``.
"""
