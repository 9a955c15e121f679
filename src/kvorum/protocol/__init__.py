"""The core protocol: Dynamo as a deterministic state machine. Start reading at ``node.py``.

Components follow these rules:

- **Waiting.** Wait for an event where there is one, with one ``Timer`` as its fallback. A timeout
  is a period without progress, under a limit of five minutes (``peers/queries.py``). Retries double
  their pause from 100 ms to 10 s (``default_backoff``), and a ``TokenBucket`` limits any other
  rate.
- **Long work.** Every request waits for the current iteration of the event loop, so work of more
  than about 2 ms belongs in a background ``Task``. No check enforces this goal.
- **Reading.** Handlers read the store synchronously, so work waits until threads have fetched its
  records. APIs therefore call ``Node.submit``, and tasks call ``Scanner.prefetch`` first. Ask
  ``Partitions.standing`` whether the local replica may serve many records.
- **Peers.** ``env.reaches`` says that a member may be asked, and ``env.prefers`` that it is prompt.
- **Errors.** Decide by an error's class or code. Where only text is available, one place translates
  it, under a comment ``Text as a code:``. Ask ``peers/confirmation.py`` before reporting that
  something does not exist. Damaged files, full disks and invalid input never trip an ``assert``.
"""
