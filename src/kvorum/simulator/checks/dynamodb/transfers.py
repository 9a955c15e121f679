"""Judges transfers between accounts across the loss of a region, by what the callers saw.

Each account has a balance, and a log with the numbers of the writes that have changed it.

- **whole:** In every snapshot, the total is unchanged, and each write is in all of its accounts or
  in none. No write is applied twice, and none that was refused.
- **lag:** A write survives if it was acknowledged longer ago than a reported lag.
- **lost:** A write that was acknowledged or read after the failover stays.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kvorum.base.overrides import override

NEVER: Final = 1 << 62


class Account(NamedTuple):
    balance: int
    log: tuple[int, ...]


Snapshot = dict[str, Account]
UNUSED: Final = Account(0, ())


@dataclass(slots=True)
class Transfer:
    """A transaction, or a plain update of one account with the amount 0."""

    number: int
    amounts: dict[str, int]  # By account. They add up to 0.
    began: int
    # A transaction can also create a receipt, which is an item, and delete that of another one.
    has_receipt: bool = False
    deletes: int = 0
    acknowledged: int = NEVER
    is_refused: bool = False

    @override
    def __str__(self) -> str:
        return f"transfer {self.number} between {', '.join(self.amounts)}"


@dataclass(slots=True)
class TransferHistory:
    """The calls of all applications."""

    transfers: list[Transfer] = field(default_factory=list)

    def begin(self, amounts: dict[str, int], now: int) -> Transfer:
        self.transfers.append(Transfer(len(self.transfers) + 1, amounts, now))
        return self.transfers[-1]

    def splits(self, snapshot: Snapshot) -> Iterator[str]:
        """Describe the writes that a snapshot of all accounts shows wrongly."""
        if total := sum(account.balance for account in snapshot.values()):
            yield f"whole: the total of the balances has changed by {total}"
        for transfer in self.transfers:
            counts = [snapshot[name].log.count(transfer.number) for name in transfer.amounts]
            if set(counts) not in ({0}, {1}) or (transfer.is_refused and any(counts)):
                yield f"whole: {transfer} is applied {counts} times"

    def wrong_receipts(self, snapshot: Snapshot, receipts: set[int]) -> Iterator[str]:
        """Compare the receipts that exist with the transfers that an idle table shows."""
        applied = [one for one in self.transfers if _is_in(one, snapshot)]
        expected = {one.number for one in applied if one.has_receipt}
        expected -= {one.deletes for one in applied}
        if receipts != expected:
            yield f"whole: the receipts {sorted(receipts ^ expected)} disagree with the accounts"

    def missing(self, snapshot: Snapshot, before: int, since: int) -> Iterator[str]:
        """Describe the lost writes that were acknowledged before a time, or began since another."""
        for transfer in self.transfers:
            if transfer.acknowledged == NEVER or _is_in(transfer, snapshot):
                continue
            if transfer.acknowledged < before:
                margin = (before - transfer.acknowledged) / 1_000_000
                yield f"lag: {transfer} is lost, but is {margin:.3f} s older than a reported lag"
            elif transfer.began >= since:
                yield f"lost: {transfer} was acknowledged after the failover"


def _is_in(transfer: Transfer, snapshot: Snapshot) -> bool:
    return all(transfer.number in snapshot[name].log for name in transfer.amounts)


def is_earlier_state(earlier: Account, later: Account) -> bool:
    return later.log[: len(earlier.log)] == earlier.log
