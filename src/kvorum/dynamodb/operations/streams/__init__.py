"""DynamoDB Streams, which are read from the Raft logs of a table."""
