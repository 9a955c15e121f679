"""What a rehearsal of ``docs/dynamodb-migration.md`` needs: a stand-in for AWS, and an application.

``python -m tests.support.migration aws FOLDER`` runs the stand-in on loopback until Ctrl-C, with
the table ``carts`` and the bucket ``my-exports``. After ``source FOLDER/env.sh``, the AWS CLI and
the profile ``aws`` lead only to the stand-in, and ``AWS_URL`` is its address.

``python -m tests.support.migration application URL PROFILE`` writes to ``carts`` until Ctrl-C.
"""
