package commands

import "leat/commands/internal/transact"

// Transactions.
//
//nolint:revive // documented at their definitions
type (
	Transaction       = transact.Transaction
	TransactionResult = transact.Result
	PointCommit       = transact.PointCommit
)

type transacting = transact.Broker
