"""
The SWIM protocol, with Lifeguard's refinements.

Read ``probe``, ``suspicion``, ``refutation`` and ``dissemination``, in that order.
Every verdict ends in ``updates.apply_dead``.
"""
