package publish

import (
	"cmp"
	"slices"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// Group holds the publishes of transactions that share a commit. Publishes to the same channel share a statement, as long as that
// gives all channels the same order of transactions.
type Group struct {
	unlinked []*Staged // of transactions whose messages reach only the channels that they name
	linked   []*Staged // of transactions with one publish, which follows links
	ordered  []*Staged // of the other transactions, which are written one after another
}

// KeepsOrder reports whether the publishes of a transaction have to be written in the order of its request. That is so for AMQP,
// and if links are involved, because several publishes may reach the same channel.
func KeepsOrder(publishes []*Staged) bool {
	return slices.ContainsFunc(publishes, func(s *Staged) bool {
		return s.submission.keepsOrder || s.submission.viaAMQP || s.submission.channel.Linked
	})
}

// Add adds the publishes of a transaction. A nonzero input becomes the cause of each message without CausedBy. With follows,
// they are written after those of all earlier transactions.
func (g *Group) Add(publishes []*Staged, input domain.MessageID, follows bool) {
	for _, s := range publishes {
		s.begin(input)
	}
	switch {
	case follows, len(publishes) > 1 && KeepsOrder(publishes):
		g.ordered = append(g.ordered, publishes...)
	case len(publishes) == 1 && publishes[0].job.channel.Linked:
		g.linked = append(g.linked, publishes...)
	default:
		g.unlinked = append(g.unlinked, publishes...)
	}
}

// Statements returns the statements that store the messages. They note refusals with leat_core.accepted.
func (g *Group) Statements() (statements []stmt.Statement) {
	byChannel := func(a, b *Staged) int { return cmp.Compare(a.job.channel.Name, b.job.channel.Name) }
	slices.SortStableFunc(g.unlinked, byChannel)
	slices.SortStableFunc(g.linked, byChannel)
	for all := slices.Concat(g.unlinked, g.linked, g.ordered); len(all) > 0; {
		n := 1
		for n < len(all) && all[n].job.channel.ID == all[0].job.channel.ID && all[n].job.viaAMQP == all[0].job.viaAMQP &&
			all[n].job.table == all[0].job.table {
			n++
		}
		statements = append(statements, groupStatement(all[:n]))
		all = all[n:]
	}
	return statements
}

const publishInGroupSQL = `-- commands.publishInGroup
select record_send(w)
from ` + writeMessagesCall + ` w
where leat_core.accepted(('duplicate' < any (w.statuses)) is not true) is not null`

func groupStatement(publishes []*Staged) stmt.Statement {
	jobs := make([]*publishJob, len(publishes))
	for i, s := range publishes {
		jobs[i] = s.job
	}
	write := publishStatement(jobs, lockWaitMode{waitForever: true})
	write.SQL = publishInGroupSQL
	return write.OnError(func() {
		for _, s := range publishes {
			s.refused = true
		}
	}).Then(func() error {
		for _, s := range publishes {
			s.job.recordResults(s.job.messageResults)
			s.refused = slices.ContainsFunc(s.job.messageResults, func(r messageResult) bool { return r.status != stored && r.status != duplicate })
		}
		return nil
	})
}
