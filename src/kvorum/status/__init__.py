"""The diagnosis of a cluster, which the commands and the admin page share."""
