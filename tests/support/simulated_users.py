"""Users in a ``kvorum.testing.Cluster``, which has no TLS and so does not manage them by itself."""

from contextlib import suppress

from kvorum.errors import Overloaded
from kvorum.protocol.connections.authorization import Access
from kvorum.protocol.tables.user_requests import Accounts
from kvorum.wire.messages.user_admin import UserChange, UserList

SECRET = b"secret"


def running_nodes(cluster):
    return [process.node for process in cluster._world.running]


def manage_users(cluster, secret=SECRET):
    """Make the running nodes handle requests about users, as they do with TLS."""
    for node in running_nodes(cluster):
        accounts = Accounts(node.tables, node.confirmation, secret, b"")
        for kind in (UserList, UserChange):
            handler = node.request_handlers[kind]
            node.request_handlers[kind] = handler._replace(handle=accounts.on_request)


def login_of(changed):
    """Return the name and the secret of the key that ``change_user`` has issued."""
    return f"{changed.user.name}.{changed.user.keys[-1]}", changed.key


def admitting(cluster, login, need=None):
    """Return the names of the running nodes that accept a key, and grant it a right."""
    names = ""
    for process in cluster._world.running:
        access = Access(process.node, (SECRET,), is_required=True)
        with suppress(Overloaded):  # The node has to ask the others first, and refuses meanwhile.
            caller = access.log_in(*login, "test")
            if caller is not None and (need is None or access.refusal(caller, need) is None):
                names += process.machine.name
    return names
