"""``kvorum dynamodb move``, which copies live DynamoDB tables between any two endpoints.

The source's stream only says which keys have changed, and each is read again from the source. The
order of shards, repeated records and the stream's view type therefore do not matter.
"""
