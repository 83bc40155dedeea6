package archive

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
)

// NightlyLog is a broker that keeps track of its nightly archives. eventstore.Store describes the methods.
type NightlyLog interface {
	ErasingSource
	NightlyArchives(ctx context.Context) ([]eventstore.NightlyArchive, error)
	ReportNightlyArchive(ctx context.Context, a eventstore.NightlyArchive) error
	AdvanceNightlyErasures(ctx context.Context, archive string, progress []eventstore.ErasureProgress) ([]eventstore.NightlyErasure, error)
}

// Ran is the outcome of Run. It is valid beside an error too.
type Ran struct {
	Manifest Manifest
	Added    int  // new files
	Began    bool // retention waits for the archive from this run on
	Erased   int  // erasures whose selections the run has applied
	Pending  int  // erasures that wait for a later run
	// Replaced has the IDs of other nightly archives that were last seen at this location. Retention still waits for them.
	Replaced []string
}

// Run is Write for leat archive. The first run leaves an ID in the manifest, and is only an export. From the second on, the
// archive is a nightly one: the broker keeps the events and the erasures that it lacks, and each run applies the latter.
func Run(ctx context.Context, log NightlyLog, location string, format Format, progress func(done, end domain.Position)) (Ran, error) {
	known, err := log.NightlyArchives(ctx)
	if err != nil {
		return Ran{}, err
	}
	n := &nightlyRun{log: log, known: known}
	if n.location, err = Locate(location); err != nil {
		return Ran{}, err
	}
	if err := create(ctx, location); err != nil {
		return Ran{}, err
	}
	guard := &ownerGuard{source: log}
	var saved *layout.Manifest
	err = guard.withLockedArchive(ctx, location, func(dir storage.Store, m *layout.Manifest) (err error) {
		saved = m
		defer func() { n.Manifest = manifestOf(m) }()
		if err := n.begin(ctx, m, dir); err != nil {
			return err
		}
		n.Added, err = writeLocked(ctx, m, log, dir, progress, func() (int, error) { return n.eraseAndArchive(ctx, m, dir, format, progress) })
		if err != nil && !layout.IsDamage(err) {
			if ctx.Err() == nil {
				err = errors.Join(err, n.reportSaved(ctx, dir))
			}
			return err
		}
		return errors.Join(err, n.finish(ctx, m, dir, guard.sparedFile))
	})
	if err == nil {
		err = mergeFilters(ctx, location, saved)
	}
	n.Manifest.HoldsRetention = n.id != ""
	return n.Ran, err
}

// nightlyRun is the state of Run.
type nightlyRun struct {
	Ran
	log      NightlyLog
	known    []eventstore.NightlyArchive
	location string
	id       string  // "" in the archive's first run
	done     []int64 // the erasures that are complete in all listed files
}

// begin makes retention wait for the archive, unless this is its first run.
func (n *nightlyRun) begin(ctx context.Context, m *layout.Manifest, dir storage.Store) error {
	for _, a := range n.known { // an earlier release drops the ID when it saves the manifest
		if m.ID == "" && a.Location == n.location && slices.ContainsFunc(m.Files, func(f layout.File) bool { return f.To == a.To }) {
			m.ID = a.ID
			if err := m.SaveEnd(dir); err != nil {
				return err
			}
		}
	}
	i := slices.IndexFunc(n.known, func(a eventstore.NightlyArchive) bool { return a.ID == m.ID })
	if i >= 0 && isCopyOf(ctx, &n.known[i], n.location, m) {
		m.ID = ""
	}
	for _, a := range n.known {
		if a.Location == n.location && a.ID != m.ID {
			n.Replaced = append(n.Replaced, a.ID)
		}
	}
	if m.ID == "" || len(m.Files) == 0 {
		return nil
	}
	if err := n.report(ctx, m); err != nil {
		return err
	}
	n.id = m.ID
	n.Began = i < 0
	return nil
}

// isCopyOf reports whether the archive at a location is only a copy of the known one, whose ID it has. Otherwise it is that
// archive, which may have moved or have another name here.
func isCopyOf(ctx context.Context, known *eventstore.NightlyArchive, location string, m *layout.Manifest) bool {
	if known.Location == location {
		return false
	}
	here, _ := os.Stat(location)
	if there, err := os.Stat(known.Location); err == nil && here != nil && os.SameFile(here, there) {
		return false
	} else if m.Last() < known.To { // the known one has gone on without it, perhaps on another host
		return true
	}
	var other layout.Manifest
	dir, err := storage.At(ctx, known.Location)
	if err == nil {
		other, err = layout.ReadManifest(dir)
	}
	return err != nil || other.ID == known.ID // in doubt, retention goes on waiting for the known one
}

func (n *nightlyRun) report(ctx context.Context, m *layout.Manifest) error {
	return n.log.ReportNightlyArchive(ctx, eventstore.NightlyArchive{ID: m.ID, Location: n.location, From: m.Files[0].From, To: m.Last()})
}

// reportSaved reports the archive as it is stored. After an error, the run's own manifest may list a file too many.
func (n *nightlyRun) reportSaved(ctx context.Context, dir storage.Store) error {
	if n.id == "" {
		return nil
	}
	m, err := layout.ReadManifest(dir)
	if err != nil || m.ID != n.id || len(m.Files) == 0 {
		return err
	}
	return n.report(ctx, &m)
}

// eraseAndArchive applies the pending erasures, and archives the new events. It returns the number of new files.
func (n *nightlyRun) eraseAndArchive(ctx context.Context, m *layout.Manifest, dir storage.Store, format Format, progress func(done, end domain.Position)) (int, error) {
	before := len(m.Files)
	requests, err := nightlyRequests(ctx, n.log, n.id)
	if err == nil && len(requests) > 0 { // an erasure would archive the new events too, but without the format and the progress
		err = writer.CatchUpAs(ctx, m, n.log, dir, format, progress)
	}
	var done []int64
	if err == nil {
		done, err = erase.ApplyRequests(ctx, m, n.log, dir, requests, erase.Archiver{})
	}
	if err == nil {
		if _, err = archiveLogLocked(ctx, m, n.log, dir, format, progress); err != nil {
			done = nil // their erasures may not have reached the files yet
		}
	}
	n.done = done
	return len(m.Files) - before, err
}

// nightlyRequests returns the erasures that have yet to reach a nightly archive. There are none for the ID "".
func nightlyRequests(ctx context.Context, log NightlyLog, id string) (requests []*erase.Request, err error) {
	if id == "" {
		return nil, nil
	}
	pending, err := log.AdvanceNightlyErasures(ctx, id, nil)
	if err != nil {
		return nil, err
	}
	for _, p := range pending {
		r := &erase.Request{ID: p.ID, Last: p.End, Reason: p.Reason, Due: p.Due, DueAt: p.DueAt, Selected: p.Selected}
		if err = json.Unmarshal(p.Selection, &r.Selection); err == nil && len(p.Residues) > 0 {
			err = json.Unmarshal(p.Residues, &r.Residues)
		}
		if err != nil {
			return nil, fmt.Errorf("read a pending erasure: %w", err)
		}
		r.Save = func(ctx context.Context, selected []domain.MessageID) error {
			residues, err := json.Marshal(r.Residues)
			if err == nil {
				_, err = log.AdvanceNightlyErasures(ctx, id, []eventstore.ErasureProgress{{ID: r.ID, Selected: selected, Residues: residues}})
			}
			return err
		}
		requests = append(requests, r)
	}
	return requests, nil
}

// finish ends a run that has archived the log, although it may have met damaged files. spared means that the archive has an
// unlisted file, which no erasure has reached.
func (n *nightlyRun) finish(ctx context.Context, m *layout.Manifest, dir storage.Store, spared bool) error {
	if n.id == "" {
		m.ID = strings.ToLower(rand.Text())
		return m.SaveEnd(dir)
	}
	if err := n.reportSaved(ctx, dir); err != nil {
		return err
	}
	var progress []eventstore.ErasureProgress
	for i := 0; i < len(n.done) && !spared; i++ {
		progress = append(progress, eventstore.ErasureProgress{ID: n.done[i], Done: true})
	}
	pending, err := n.log.AdvanceNightlyErasures(ctx, n.id, progress)
	if err == nil {
		n.Erased = len(progress)
		n.Pending = len(pending)
	}
	return err
}

// NightlyID returns the ID under which the broker knows the archive as a nightly one, or "".
func (e *Eraser) NightlyID(ctx context.Context, log NightlyLog) (string, error) {
	m := e.session.Reader.Current()
	if m.ID == "" {
		return "", nil
	}
	known, err := log.NightlyArchives(ctx)
	if err != nil {
		return "", err
	}
	location, err := Locate(e.location)
	if i := slices.IndexFunc(known, func(a eventstore.NightlyArchive) bool { return a.ID == m.ID }); err != nil || i < 0 || isCopyOf(ctx, &known[i], location, m) {
		return "", err
	}
	return m.ID, nil
}

// FinishErasures tells the broker that an Eraser has applied a selection to a nightly archive, up to the position end. That
// also finishes earlier erasures with the same selection.
func FinishErasures(ctx context.Context, log NightlyLog, id string, applied Selection, end domain.Position) error {
	requests, err := nightlyRequests(ctx, log, id)
	var progress []eventstore.ErasureProgress
	for _, r := range requests {
		s := &r.Selection
		if r.Last <= end && (applied.WithEffects || !s.WithEffects) && s.Channel == applied.Channel && slices.Equal(s.MessageIDs, applied.MessageIDs) &&
			reflect.DeepEqual(s.RoutingKey, applied.RoutingKey) && reflect.DeepEqual(erasure.ParseHeaders(s.Headers), erasure.ParseHeaders(applied.Headers)) {
			progress = append(progress, eventstore.ErasureProgress{ID: r.ID, Done: true})
		}
	}
	if len(progress) > 0 {
		_, err = log.AdvanceNightlyErasures(ctx, id, progress)
	}
	return err
}

const adoptNightlyArchiveSQL = `-- archive.adoptNightlyArchive
with adopted as (delete from leat.nightly_archives a where a.id = $1)
insert into leat.archive_erasures (selection, last_position, actor, reason, due_at, selected, residues)
select x.selection, x.last_position, 'leat', x.reason, x.due_at, x.selected, x.residues::jsonb
from leat.nightly_erasures x
where x.archive = $1
order by x.id`

// adoptNightlyArchive takes over the hold and the pending erasures of a nightly archive that has become the continuous one.
func (f *Follower) adoptNightlyArchive(ctx context.Context, dir storage.Store) error {
	m := &f.manifest
	if m.ID == "" {
		return nil
	}
	known, err := eventstore.New(f.pool).NightlyArchives(ctx)
	if i := slices.IndexFunc(known, func(a eventstore.NightlyArchive) bool { return a.ID == m.ID }); i >= 0 && !isCopyOf(ctx, &known[i], dir.String(), m) {
		_, err = f.pool.Exec(ctx, adoptNightlyArchiveSQL, m.ID)
	}
	if err != nil {
		return eventstore.FromPg(err)
	}
	m.ID = ""
	return m.SaveEnd(dir)
}
