"""HTTP and the command line, behind the methods of the Python client.

A call that an interface cannot express goes to the Python client. Since all interfaces work on the
same tables, each of them also reads and removes what the others have written.
"""
