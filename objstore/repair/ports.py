"""What repair asks of the registers, beyond reading and changing them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from objstore.model.records import RegisterKey

Settle = Callable[[RegisterKey], Awaitable[None]]
"""Write a register's value anew, whichever is there, under a ballot above all others: afterwards it is chosen under the
newest layout, and what was promised or accepted below cannot be any more. Raises Unavailable when no quorum answers. A
change that changes nothing is no substitute: it may end with a read, which hears of no promise."""
