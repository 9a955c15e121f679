"""Raft for atomic tables: one replicated log for each partition.

Section numbers in this package refer to the extended version of *In Search of an Understandable
Consensus Algorithm* (Ongaro and Ousterhout, 2014). The members of a partition's Raft group are its
owners in the primary region. Start reading at ``log.py``, then ``leader.py``, ``follower.py`` and
``elections.py``. ``groups.py`` holds the logs of a node, and ``upkeep.py`` checks them regularly.

From the paper to the code
--------------------------

=================================  ================================================================
Paper                              Code
=================================  ================================================================
Roles and terms (5.1)              ``log.py``: ``Role``, ``RaftLog.enter_term``; ``terms.py``
State on all servers (figure 2)    ``log.py``: ``RaftLog``; ``entry.py`` encodes an entry
State on leaders (figure 2)        ``leader.py``: ``RaftLeader``, ``FollowerProgress``
Starting an election (5.2)         ``elections.py``: ``Elections.campaign``
RequestVote, sender (5.2)          ``leader.py``: ``RaftLeader.campaign``, ``record_vote``
RequestVote, receiver (5.2)        ``elections.py``: ``Elections._on_request_vote``
AppendEntries, sender (5.3)        ``leader.py``: ``RaftLeader.send_entries``
AppendEntries, receiver (5.3)      ``follower.py``: ``RaftFollower.on_append_entries``
Log consistency check (5.3)        ``log.py``: ``RaftLog.append_entries``
Message formats                    ``append_entries.py`` and ``wire/messages/raft.py``
Election restriction (5.4.1)       ``log.py``: ``RaftLog.is_more_up_to_date``
Commit rule (5.4.2)                ``leader.py``: ``RaftLeader.advance_commit_index``
State machine                      ``apply.py``; ``log_drain.py`` waits for it to catch up
Membership changes (6)             ``primary_region.py``; ``RaftGroups.on_topology``
Log compaction (7)                 ``log.py``: ``RaftLog.compact``; ``retention.py``; ``history.py``
Reads (8)                          ``leader.py``: ``RaftLeader.wait_for_commit``
Routing and retried writes (8)     ``features/atomic/requests.py``
=================================  ================================================================

Assertions in ``log.py`` and ``leader.py`` check that the term never decreases, that only a
candidate of the current term becomes the leader, that a leader never removes entries from the end
of its log, that its commit index only advances and only to an entry of its own term, that applied
entries are never truncated, and that only applied entries are compacted.

Departures from the paper
-------------------------

Each departure names its golden traces, which are in ``tests/scripts/raft``. In a trace, ``term 2b``
is b's term with the counter 2, and ``#3`` is the third entry of the log. For the normal case, read
``tests/scripts/atomic.script`` first.

1. **A term contains the candidate's member id.** Two candidates therefore never share a term, and
   no ``votedFor`` is stored: a replica that has saved a term can vote only for that one candidate.
   Trace: ``two_candidates_at_once``.

2. **Elections start on demand, and idle leaders send no heartbeats.** A node has a group for each
   of its partitions, and most are idle. An owner campaigns when a request needs a leader, or when
   the periodic check finds unfinished work. It relies on the node's failure detector, and asks a
   quiet leader for a heartbeat before it replaces that leader.
   Traces: ``idle_leader_dies``, ``follower_cannot_reach_leader``.

3. **Stable storage may be lost.** A disk can be replaced, rolled back or damaged, and some engines
   keep data only in memory. Such a replica is *non-voting* until it has caught up, because it may
   have forgotten votes and entries (``groups.py``). For the same reason, a leader resets a
   follower's match index whenever the connection to it closes. While the replica fetches records,
   it passes requests to the other owners. A node that starts from a copy of its data directory
   does not vote until all other owners have confirmed that the copy is current. Each voter can
   reveal that a leader's disk has lost its term, so that the leader does not use the term again.
   Traces: ``disk_is_rolled_back``, ``leader_returns_with_new_disk``, ``data_directory_is_copied``.

4. **All owners together can elect a leader without a majority of voting replicas.** Otherwise the
   partition would stay unavailable forever after most of its disks were lost. If fewer than half of
   the owners have intact disks, committed entries may be gone. The leader then reports the event
   ``changes_forgotten`` and skips 2**32 indexes, so that new records supersede any surviving ones.
   A minority of these votes need not be synced, so that a hung disk does not block the election.
   Traces: ``most_disks_are_lost``, ``disk_hangs_beside_new_disk``.

5. **A log starts at the current wall time instead of index 1.** Positions in the change feed and
   fencing tokens from an earlier cluster are then lower than the new ones. Two first leaders can
   choose different start indexes, so the consistency check also compares where the logs start, and
   a log without applied entries is replaced entirely (``RaftLog.starts_after``).
   Trace: ``first_leader_dies_before_replicating``.

6. **Anti-entropy replaces InstallSnapshot.** The state machine is the node's ordinary record store,
   which anti-entropy already synchronizes. A replica that lacks compacted entries restarts its log
   after them, and is non-voting until it has the records. Because records can thus arrive ahead of
   the log, applying an entry never overwrites a newer record.
   Trace: ``follower_misses_compacted_entries``.

7. **Membership comes from the cluster topology, not from log entries.** The topology is agreed
   separately, for all kinds of tables. Votes and AppendEntries carry the partition's epoch and are
   not accepted from older epochs, and a leader steps down when the epoch changes. While a partition
   moves, a commit needs a majority of both sets of owners, as in joint consensus, but only the
   current owners vote. A change of the primary region works similarly, with learners.
   Trace: ``owner_leaves``.

8. **Entries contain results instead of commands.** The leader executes a request on its newest
   state, including uncommitted entries, and delays the response until that state is committed.
   Followers thus need neither the leader's clock nor its functions to apply an entry.
   Trace: ``concurrent_additions``.

9. **Retried writes are recognized by put id instead of by client session.** The ids are kept for a
   limited time, even if their entries are compacted sooner (``saved_put_ids.py``). An older retry
   gets an unknown outcome, and is never executed twice.
   Trace: ``write_is_retried_after_failover``.

10. **Only the leader stores a commit index.** A follower applies entries as soon as it learns that
    they are committed. Its applied index is persistent, because the state machine is too. After a
    mismatch, the leader resumes from the follower's applied index instead of going back one entry
    at a time.
    Trace: ``follower_log_does_not_match``.

11. **Compacted entries stay on disk for a day,** because the log is also the change feed. A new
    replica copies them outside Raft (``features/atomic/history_transfer.py``).
    Trace: ``new_replica_copies_stored_changes``.

12. **Leadership returns to the partition's first owner,** so that the load is spread evenly and
    most requests reach the leader without being forwarded. A leader that the other owners find slow
    hands over to the next owner (``leadership_transfer.py``).
    Traces: ``first_owner_returns``, ``leader_is_slow``.

13. **A follower confirms the leader's reads.** Because entries contain results, a leader with a
    damaged disk could otherwise overwrite the intact replicas (``cross_checks.py``).
    Trace: ``leader_disk_hides_record``.

14. **A leader with a failing disk gives up its term.** In the paper, a server either works or
    stops. Here, a node whose disk hangs, is full or has a corrupt record remains reachable. It
    therefore appoints a successor and does not campaign (``health/conditions.py``). A node
    whose disk is nearly exhausted also refuses entries, if the others have a majority without it.
    A record that was repaired from one owner counts as corrupt until the others have been asked
    (``replaced_records.py``).
    Traces: ``leader_disk_hangs``, ``all_disks_hang``, ``leader_disk_is_full``,
    ``leader_finds_corrupt_record``, ``corrupt_record_awaits_repair``.

15. **A follower catches up only as fast as its link allows.** After a failure, the leader probes
    with an empty request. It then keeps a limited number of bytes in flight, unless a request is
    waiting. Otherwise, retransmissions would fill a slow link. For the same reason, a follower does
    not replace a leader whose link is congested.
    Trace: ``follower_catches_up_over_slow_link``.

16. **A node that doubts its clock does not campaign for a few seconds.** Raft itself needs no wall
    clock, but the leader's time decides when values expire (``protocol/clock_monitor.py``).
    Trace: ``owners_disagree_about_the_time``.

17. **A busy node sends a new entry at once only to a majority.** The other followers get the
    entries of all groups in one batch, at most 25 ms later, or as soon as a commit is late
    (``leader.py``).
    Traces: ``third_owner_gets_batches``, ``chosen_follower_stalls``.

18. **A restarted node waits for the other owners, and then continues in timed terms.** Its disk may
    be a snapshot, which only an absent owner could reveal. Terms and record indexes then follow the
    wall time, so that later writes win (``terms.py``). An owner that has applied entries which the
    majority has forgotten discards its log.
    Trace: ``witness_of_a_rollback_returns_late``.
"""
