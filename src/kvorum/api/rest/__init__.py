"""The REST API, which makes keys and tables available over HTTP."""
