package outbox

import (
	"context"
	"crypto/rand"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// DivergedError says that the outbox and the broker disagree on what has been forwarded. Only a takeover continues from there.
type DivergedError struct {
	Finding string // what differs, and the likely causes
	Effect  string // what a takeover does
}

func (e *DivergedError) Error() string { return e.Finding + ". With --takeover, " + e.Effect }

// agrees reports whether the ledger's last mark is the confirmed one, or that of the pending batch.
func (p *progress) agrees(head mark) bool {
	return p.isDecidedBy(head) || head.version == p.last.version && (head.Token == p.last.Token || head.Token == "")
}

func (p *progress) isDecidedBy(m mark) bool { return p.token != "" && m.Token == p.token }

func (p *progress) hasOtherName(name string) bool { return p.name != "" && p.name != name }

const countRowsSQL = `-- outbox.countRows
select count(*) from leat.outbox`

// explain describes how the outbox and the ledger differ.
func (f *forwarder) explain(ctx context.Context, p *progress, head mark) (*DivergedError, error) {
	var waiting int64
	if err := f.conn.QueryRow(ctx, countRowsSQL).Scan(&waiting); err != nil {
		return nil, fmt.Errorf("count the waiting rows: %w", err)
	}
	pending := int64(countRows(p.parts))
	repeats := func(most int64) string {
		if min(most, waiting) == 0 {
			return fmt.Sprintf("the waiting rows (%d) are sent, and none is a repeat", waiting)
		}
		return fmt.Sprintf("the waiting rows (%d) are sent, of which up to %d may be repeats", waiting, min(most, waiting))
	}
	const stopsOthers = ". The forwarders of any other database with this name then stop"
	stream, ahead := f.ledger.stream, head.Forwarded-p.last.Forwarded
	switch {
	case p.hasOtherName(f.Name):
		return &DivergedError{
			fmt.Sprintf("this outbox has been forwarded under the name %s, not %s", p.name, f.Name),
			"it takes the new name, and " + repeats(waiting) + stopsOthers,
		}, nil
	case head.Token == "" && head.version > 0:
		return &DivergedError{
			fmt.Sprintf("the stream %s is at version %d instead of %d, and retention or an erasure has removed the message that would say why",
				stream, head.version, p.last.version),
			repeats(pending) + ". That holds only if no database was cloned or restored",
		}, nil
	case head.version < p.last.version && ahead <= 0:
		return &DivergedError{
			fmt.Sprintf("the stream %s lacks batches that this outbox has forwarded: the broker's database was restored, this is another broker, "+
				"or the stream was deleted", stream),
			fmt.Sprintf("the waiting rows (%d) are sent. The messages of those batches (%d) are no longer in the outbox, and stay lost if the broker "+
				"lacks them too", waiting, -ahead),
		}, nil
	case head.version > p.last.version && ahead >= 0:
		return &DivergedError{
			fmt.Sprintf("the stream %s has batches that this outbox does not know: its database is a clone or was restored, "+
				"or another one uses the name %s", stream, f.Name),
			repeats(ahead) + stopsOthers,
		}, nil
	default:
		return &DivergedError{
			fmt.Sprintf("the stream %s has other batches than this outbox has forwarded: both databases are clones or were restored, "+
				"or this is another broker", stream),
			repeats(waiting) + ". Messages that were forwarded before may stay lost",
		}, nil
	}
}

// takeOver makes the ledger's last mark the confirmed one, unless the outbox has changed since p was read. It stamps a batch
// without rows, whose void is what stops the forwarders of another database.
func (f *forwarder) takeOver(ctx context.Context, p progress, head mark) (done bool, err error) {
	if head.Token == "" && head.version > 0 {
		head.Forwarded = p.last.Forwarded
	}
	p.name, p.last, p.token, p.parts = f.Name, head, rand.Text(), nil
	f.token = p.token
	err = locked(ctx, f.conn, func(tx pgx.Tx) error {
		current, err := readProgress(ctx, tx)
		if done = current.number == p.number; err != nil || !done {
			return err
		}
		return p.write(ctx, tx)
	})
	return done, err
}
