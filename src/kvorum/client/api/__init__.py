"""The methods that applications call, in a blocking and an asyncio form."""
