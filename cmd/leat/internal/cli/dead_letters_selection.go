package cli

import (
	"slices"
	"time"

	"github.com/schollz/progressbar/v3"
	"github.com/spf13/cobra"

	"leat/api"
	"leat/commands"
	"leat/eventstore/domain"
)

// deadLetterSelectionFlags select the dead letters for a command: by id, by a filter, or all.
type deadLetterSelectionFlags struct {
	deadLetterFlags
	routingKey             string
	ids                    []string
	all, withoutRoutingKey bool
}

func addDeadLetterSelectionFlags(cmd *cobra.Command) *deadLetterSelectionFlags {
	f := &deadLetterSelectionFlags{}
	flags := cmd.Flags()
	flags.StringArrayVar(&f.ids, "id", nil, "only these messages: ids separated by commas, a file with a list or an export, or - for stdin (repeatable)")
	flags.StringVarP(&f.routingKey, "key", "k", "", "only dead letters with this routing key")
	flags.BoolVar(&f.all, "all", false, "all dead letters of the queue")
	flags.BoolVar(&f.withoutRoutingKey, "without-key", false, "only dead letters that have no routing key")
	f.register(cmd)
	rejectRepeatedOrEmpty(cmd, "reason", "before", "after")
	return f
}

// toSelection returns the dead letters that the flags select. Exactly one method must be used: ids, filter flags, or --all. With --id, the
// ids are not nil, even if a file has none.
func (f *deadLetterSelectionFlags) toSelection(cmd *cobra.Command) (ids []domain.MessageID, filter *api.DeadLettersFilter, err error) {
	filtered := f.withoutRoutingKey || slices.ContainsFunc([]string{"from", "key", "reason", "detail", "error-class", "before", "after"}, cmd.Flags().Changed)
	switch {
	case !exactlyOne(len(f.ids) > 0, filtered, f.all):
		filters := "--key, --without-key, --reason, --detail, --error-class, --before and --after"
		if cmd.Flags().Lookup("from") != nil {
			filters = "--from, " + filters
		}
		return nil, nil, usageErrorf(cmd, "say which dead letters: by --id, by %s, or --all", filters)
	case filtered:
		return nil, &api.DeadLettersFilter{
			RoutingKey: flagIfSet(cmd, "key", &f.routingKey), Reason: flagIfSet(cmd, "reason", &f.reason), Detail: flagIfSet(cmd, "detail", &f.consumerReason),
			ErrorClass: flagIfSet(cmd, "error-class", &f.errorClass), DiedAfter: nilIfZero(f.after.Time), DiedBefore: nilIfZero(f.before.Time), WithoutKey: f.withoutRoutingKey,
		}, nil
	case f.all:
		return nil, nil, nil
	}
	ids, err = readIDs(cmd, f.ids)
	return ids, nil, err
}

// idBatches divides a list of ids into requests. If there are several, they are in the order of the ids, which is that of a FIFO key. A
// selection that is not by ids has one request, and an empty list has none.
func idBatches(ids []domain.MessageID) [][]domain.MessageID {
	if ids == nil {
		return [][]domain.MessageID{nil}
	}
	if len(ids) > commands.MaxMessageIDs {
		ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	}
	return slices.Collect(slices.Chunk(ids, commands.MaxMessageIDs))
}

// batchedCommand is a command that takes any number of ids. R is the response to one request.
type batchedCommand[R any] struct {
	name, pastTense string
	send            func(ids []domain.MessageID, progress func(R)) (R, error)
	done            func(R) int64 // how many messages it has processed
	add             func(total *R, next R)
}

// run sends the requests, shows their progress, and adds their responses to total.
func (b batchedCommand[R]) run(ids []domain.MessageID, total *R) error {
	progress, finish := showCounter(b.name, progressbar.OptionShowIts())
	defer finish()
	shown := int64(0)
	for _, batch := range idBatches(ids) {
		result, err := b.send(batch, func(r R) {
			n := b.done(*total) + b.done(r)
			progress(int(n - shown))
			shown = n
		})
		if err != nil {
			return withProcessedCount(err, shown, b.pastTense)
		}
		b.add(total, result)
	}
	return nil
}

func exactlyOne(conditions ...bool) bool {
	first := slices.Index(conditions, true)
	return first >= 0 && !slices.Contains(conditions[first+1:], true)
}

func nilIfZero(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	return &t
}
