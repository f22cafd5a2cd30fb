"""A node: fragments in volumes, registers and the index in a key-value store, one commit for all that waits.

service        one handler per message; open_node puts everything together
identity       which node this data folder is; rebuild: the fragment index from the volumes alone
               salvage: reading them, and old journals, where the medium does not give everything
registers      the acceptor side of the key registers; register_rows, register_pages: rows and pages of them
               register_lists, register_pulls: what lists and repair read of them, while some wait behind the journal
               register_changes: what a change makes of rows, journal and counters; recent: those used lately, in memory
               register_requests: what requests have to be like; fences, absent: what whole partitions refuse
fragments      keep, verify, delete; stored: checking where it lies; puts: what arrives whole, streams: in pieces
reads          their bytes for others, from the page cache or past it
index          rows that say where a fragment is; claims: changes of one fragment follow each other
               fragment_rows: reading and changing them, while some wait behind the journal
sealed         the key-value store, believed only after it verified; damage: one that did not is set aside
               presence: which rows are certainly not in it
volumes        append-only files and their space; space: who may still use it; budget: bytes at work at once
commit         group commit: one sync per volume and of the journal per batch; rows may follow later
pace           whether work is quick enough for the event loop, by how long it took before
journal        every accepted value in plain files; journal_format: their bytes; compaction: old files go
               spots: rows that point there, for the bytes of small objects
lost           the journals of former lives of a node that lost its index, for recovery
"""
