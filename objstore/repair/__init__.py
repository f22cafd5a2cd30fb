"""Repair: whoever leads it watches the cluster, moves metadata and data to where they belong, and says so.

service     one elected process; office: what it works with; term: one leadership, its loops, all resumable
slices      ... and how they share the turns of the event loop, so that the lease is kept
controller  which nodes count as out, and what to do about the map next                              pure
transition  from one view to the next: fence, sync, switch                            (INV-6, metadata)
trickle     ... in small pages, while clients are under way
planning    what operators have planned of members; remembering: the map, for a coordinator that lost it
surveyor    what nodes hold and registers refer to, read incrementally; last_read: what is due
proof       ... and when all was read, so that a node may be taken away on its word          (INV-39)
following   ... of registers, as nodes tell what changed; fragment_survey: ... of fragments
reading     registers as repair reads them, and what they mean: a record
inventory   all of it kept, joined and judged; holdings: by node; redundancy: the counting           pure
tally       flaws and verdicts, counted; what is left to do                                          pure
planner     what to rebuild, move or trim, most endangered first                                     pure
dispatcher  which segments when, retries, moves last (the work itself: objstore/engine/rebuilding.py)
parking     ... and those that cannot be helped now                                                  pure
pace        operations in flight and bytes per second; throttle: by the delay of calls, and clients  pure
own_calls   ... and which calls to nodes are not of clients, though they look so
orders      what operators asked for
report      its state in a word, episodes, receipts; progress: the time left                         pure
account     ... gathered and written as the survey; damage: what is hurt, in words
findings    ... what nodes found damaged, as events                                                  pure
usage       what is in each bucket
antientropy metadata replicas that fell behind
tombstones  deleted keys, forgotten by all their owners                                       (INV-11)
garbage     what nothing needs any more, deleted on positive proof (INV-7)
endings     ... of uploads and buckets that are over; deletion: on all nodes, and not too much of it
"""
