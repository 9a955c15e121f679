"""Anti-entropy: owners compare Merkle trees and send each other the records that differ."""
