package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
	"leat/eventstore/supervise"
	"leat/queries"
)

// ArchiveOff is the value of Config.Archive that ends continuous archiving for the whole database.
const ArchiveOff = "off"

// checkArchive validates the archive settings and normalizes the location in c.Archive. It replaces the value "off"
// with "", and sets the flag that stops archiving.
func (c *Config) checkArchive() (err error) {
	switch {
	case c.ArchiveInterval < 0:
		return errors.New("--archive-interval must not be negative")
	case strings.EqualFold(c.Archive, ArchiveOff):
		c.Archive = ""
		c.disableArchiving = true
	case c.Archive != "":
		if c.Archive, err = archive.Locate(c.Archive); err != nil {
			return fmt.Errorf("--archive: %w", err)
		}
	}
	return nil
}

// prepareArchive records in the database the archive to which events must be written before retention may drop them. If
// Config.Archive is unset, the previously recorded archive is kept.
func (b *broker) prepareArchive(ctx context.Context, config Config) error {
	if config.disableArchiving {
		erasures, err := archive.Unfollow(ctx, b.pool)
		if erasures > 0 {
			b.logger.Warn("some erasures have not reached the archive: repeat them with leat erase --archive", "erasures", erasures)
		}
		return err
	}
	if config.Archive == "" {
		return nil
	}
	reader := queries.New(b.pool) // use the primary: a replica may lack the seal (log digest) that the archiver just made
	before, err := reader.Archive(ctx)
	if err != nil {
		return err
	}
	source := concurrentSource{logSource{store: b.store, queries: reader, commands: b.commands}, int(b.pool.Config().MaxConns)}
	follower, err := archive.Follow(ctx, b.pool, source, config.Archive, config.ArchiveInterval)
	if err != nil {
		return err
	}
	if lookups, ok := b.store.Archive.(*archive.Reader); ok {
		follower.ShareManifest(lookups)
	}
	b.store.ArchiveChecker = follower
	b.archiver = &archiver{
		location: config.Archive, follower: follower, store: b.store, queries: reader, logger: b.logger, pollInterval: min(archiverPollInterval, config.ArchiveInterval),
	}
	if before != nil && before.Location != config.Archive {
		b.archiver.previousLocation = before.Location
	}
	return nil
}

// archiver is the maintenance task that runs continuous archiving when it is due.
type archiver struct {
	location         string
	previousLocation string // archive location recorded in the database at startup, until it changes
	follower         *archive.Follower
	store            *eventstore.Store
	queries          *queries.Queries
	logger           *slog.Logger
	pollInterval     time.Duration // polling interval

	lastRunAt time.Time
	lastState queries.Archive // state at the previous poll

	// lastErr is the error of the last archiver run. Retries back off, because each has to list the whole archive.
	lastErr    error
	retryDelay time.Duration
	retryAt    time.Time
	blockedAt  *domain.Position // the settled position, if the last run failed behind an open transaction
}

const (
	archiverPollInterval  = 5 * time.Second
	damageRecheckInterval = 10 * time.Minute // interval of checking whether damaged files were repaired
)

func (a *archiver) run(ctx context.Context) error {
	ctx = priority.With(ctx, priority.Ordinary) // retention waits for the archiver, which has its own limit on connections
	state, err := a.queries.Archive(ctx)
	switch {
	case err != nil:
		return err
	case state == nil:
		return errors.New("a broker with --archive off has ended archiving: restart this one with the setting that you want")
	case state.Location != a.location && state.Location != a.previousLocation:
		return fmt.Errorf("a broker that started later archives to %s, not to %s: give all brokers the same --archive", state.Location, a.location)
	case state.Location == a.location && a.previousLocation != "":
		a.logger.Warn("the archive has changed for all brokers: the former one gets no more events or erasures", "former", a.previousLocation, "archive", a.location)
		a.previousLocation = ""
	}
	if a.lastState.NeedsTakeover && !state.NeedsTakeover || state.LastErasureEnd > a.lastState.LastErasureEnd { // skip the backoff after a takeover or an erasure: an operator is waiting
		a.retryAt = time.Time{}
	}
	if unblocked, err := a.isUnblocked(ctx); err != nil {
		return err
	} else if unblocked {
		a.retryAt = time.Time{}
	}
	// A run that yields to another writer returns no error either, so only the database knows that one has succeeded.
	if a.lastErr == nil && state.Failure == "" {
		a.retryDelay = 0
	}
	a.lastState = *state
	due := state.Due || a.previousLocation != "" || state.DamagedFiles > 0 && time.Since(a.lastRunAt) > min(damageRecheckInterval, 10*state.Interval)
	if !due {
		a.clearFailure()
	} else if a.lastErr == nil || !time.Now().Before(a.retryAt) {
		if err := a.attempt(ctx); err != nil {
			return err
		}
	}
	_, err = a.follower.Check(ctx)
	return cmp.Or(a.lastErr, opaqueArchiveError(err))
}

// attempt runs the follower once. If that fails, it records the error and schedules a retry.
func (a *archiver) attempt(ctx context.Context) error {
	if err := a.store.NoticeRestore(ctx, false); err != nil { // before archiving, detect whether this database is a restored copy
		return err
	}
	settled, err := a.store.SettledPosition(ctx)
	if err != nil {
		return err
	}
	failure := a.follower.Run(ctx)
	a.lastRunAt = time.Now()
	if failure == nil {
		a.clearFailure()
		return nil
	}
	a.lastErr = opaqueArchiveError(failure)
	a.retryDelay = supervise.Backoff{Min: a.pollInterval, Max: 24 * a.pollInterval}.Next(a.retryDelay)
	a.retryAt = time.Now().Add(a.retryDelay)
	a.blockedAt = nil
	if errors.Is(failure, &domain.Error{Code: domain.Busy}) {
		a.blockedAt = &settled
	}
	return nil
}

func (a *archiver) clearFailure() {
	a.lastErr = nil
	a.blockedAt = nil
}

// isUnblocked reports whether the open transaction that failed the last run has ended, so that a retry need not wait.
func (a *archiver) isUnblocked(ctx context.Context) (bool, error) {
	if a.blockedAt == nil {
		return false, nil
	}
	settled, err := a.store.SettledPosition(ctx)
	return settled > *a.blockedAt, err
}

// opaqueArchiveError hides the wrapped cause of an archive error, so that a timeout or truncated file is not mistaken for a
// database outage.
func opaqueArchiveError(err error) error {
	if _, ours := errors.AsType[*domain.Error](err); ours || err == nil {
		return err
	}
	return errors.New(err.Error())
}

// checkArchive reports the state of continuous archiving, if it is on.
func (d *doctor) checkArchive() {
	a := d.alertState.Status.Archive
	if a == nil || d.reportAlerts("archive") {
		return
	}
	if blocker := d.alertState.ArchiveBlocker(); blocker != nil {
		d.pass("archive", "%s has the log up to position %d; later events wait for the end of %s", a.Location, a.To, blocker)
		return
	}
	d.pass("archive", "%s has the log up to position %d, lag %s", a.Location, a.To, a.Lag.Round(time.Second))
}
