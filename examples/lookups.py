"""Maintain a lookup table and a cascading delete with two triggers (see docs/data.md).

kvorum up
python examples/lookups.py

Native tables have no secondary indexes of their own. In an always-writable table, a record and its
index entry cannot be updated in one transaction unless they are on the same node. That leaves two
designs:

- With a **local index**, each replica indexes its own records. Every query must then reach most
  nodes, so it gets more expensive as the cluster grows, and fails if any one partition is
  unavailable. Nodes would also have to parse values during each write, although they otherwise
  treat values as bytes.
- A **global index** is partitioned by the indexed value, and must be updated after the write. That
  is the lookup table of this example.

Neither design can enforce uniqueness or a foreign key, because that would mean refusing writes
during a network partition.

A change does not include the old value, so ``session_users`` remembers where a session is listed.
It and the lookup table are atomic, so that the trigger always reads what it last wrote. Without a
majority of their replicas, lookups fail and the triggers wait, but sessions can still be written.

Create a user before its sessions, and do not reuse the name of a deleted user. Do not stop
``cascade`` for more than a day, because the changes of ``users`` are kept only that long. For many
thousands of sessions per user, store each entry under its own sort key instead of in one list.
"""

import kvorum
from kvorum.triggers import run_trigger

client = kvorum.connect()
client.create_table("sessions", resolution="lww")
for name in ("users", "sessions_by_user", "session_users"):
    client.create_table(name, resolution="atomic")

users = client.table("users", values=kvorum.JSON)
sessions = client.table("sessions", values=kvorum.JSON)
sessions_by_user = client.table("sessions_by_user", values=kvorum.JSON)  # The lookup table.
session_users = client.table("session_users", values=kvorum.JSON)  # Where a session is listed.


def edit_list(table, key, add=(), remove=()):
    """Change a stored list atomically. The key is deleted when the list becomes empty."""
    table.update(key, lambda lists: sorted(set(add).union(*lists) - set(remove)) or kvorum.DELETE)


def index_session(change):
    """The trigger on sessions: list a session under its current user, and under no other."""
    session = change.key
    current = set() if change.deleted else {change.value["user"]}
    former = set(session_users.get(session).value or ()) - current
    for user in current:
        edit_list(session_users, session, add=[user])  # First, so that a retry finds the entry.
        edit_list(sessions_by_user, user, add=[session])
        if not users.get(user):  # The cascade may have run before this session was listed.
            delete_sessions(user)
    for user in former:
        edit_list(sessions_by_user, user, remove=[session])
        edit_list(session_users, session, remove=[user])


def cascade(change):
    """The trigger on users: delete the sessions of a deleted user."""
    if change.deleted:
        delete_sessions(change.key)


def sessions_of(user):
    """Return a user's sessions by id. Each one is checked, because the lookup table can lag."""
    ids = sessions_by_user.get(user).value or []
    records = zip(ids, sessions.get_many(ids), strict=True)
    return {id: found.value for id, found in records if found and found.value["user"] == user}


def delete_sessions(user):
    sessions.delete_many(list(sessions_of(user)))


def run_triggers():
    """Run both triggers until they are idle. In production, each is a kvorum trigger process."""
    run_trigger(users, "cascade", cascade, until_idle=True)
    run_trigger(sessions, "by-user", index_session, until_idle=True)


if __name__ == "__main__":
    users.set_many({"ann": {"name": "Ann"}, "ben": {"name": "Ben"}})
    sessions.set_many({"s1": {"user": "ann"}, "s2": {"user": "ann"}, "s3": {"user": "ben"}})
    run_triggers()
    print("sessions of ann:   ", list(sessions_of("ann")))

    users.delete("ann")
    run_triggers()
    print("after deleting ann:", [id for id in ("s1", "s2", "s3") if sessions.get(id)])
    client.close()
