package archive

import (
	"context"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
)

// Reader looks up events in an archive, by the indexes of its files. It reads a file without a valid index as a whole, and
// keeps the index that it makes. It is safe for concurrent use.
type Reader struct {
	reader *lookup.Reader
	dir    storage.Store
}

// NewReader returns a reader of the archive at a location, which need not exist yet.
func NewReader(ctx context.Context, location string) (*Reader, error) {
	dir, err := storage.At(ctx, location)
	return &Reader{lookup.NewReader(dir, false), dir}, err
}

// Check returns an error unless the archive has events.
func (r *Reader) Check(ctx context.Context) error { return r.reader.Check(ctx) }

// Pin loads the manifest and makes all later lookups reuse it, unless an erasure replaces one of its files. It returns
// an error if the archive has no events. Pinning suits a short-lived command with many lookups, but not a broker.
func (r *Reader) Pin(ctx context.Context) error { return r.reader.Pin(ctx) }

// Read calls use with the archive as it is now. If an erasure replaces a file meanwhile, it calls use again.
func (r *Reader) Read(ctx context.Context, use func(*Snapshot) error) error {
	return r.reader.Read(ctx, use)
}

// ReadOptional is like Read, for a caller that can do without the archive. It fails when a bucket has sent nothing for 5 seconds,
// either to this call or to one that it has to wait for. A slow download and the work of use have no time limit.
func (r *Reader) ReadOptional(ctx context.Context, use func(*Snapshot) error) error {
	return r.reader.ReadOptional(ctx, use)
}

// ReadSealed is like Read, but gives the archive the form that eventstore.Store.Archive requires.
func (r *Reader) ReadSealed(ctx context.Context, use func(eventstore.ArchivedLog) error) error {
	return r.Read(ctx, func(s *Snapshot) error { return use(lookup.ArchivedLog(s)) })
}

// AsScan returns the context for reads that may take long, or follow each other for long. They never take the last of a Reader's
// slots, so that lookups of single messages do not wait for them.
func AsScan(ctx context.Context) context.Context { return lookup.AsScan(ctx) }

// SkipDamaged returns a context in which a Reader treats the damaged parts of an archive as empty, instead of failing.
// Results may then be incomplete: skipped reports that as ArchiveDamaged, and returns nil if nothing was skipped.
func SkipDamaged(ctx context.Context) (_ context.Context, skipped func() error) {
	return layout.SkipDamaged(ctx)
}

// PlanErasure returns the plan for a dry run. It also lists the messages caused by the selected ones, even if the
// selection does not erase them. It takes turns with the searches.
func (r *Reader) PlanErasure(ctx context.Context, selection Selection) (*ErasurePlan, error) {
	return erase.Plan(lookup.AsLongScan(ctx), r.reader, selection, true)
}

// Comparison says how the log of a broker relates to an archive.
type Comparison struct {
	Same   bool                      // the archive belongs to this log, so IDs refer to the same messages in both
	Erased map[domain.MessageID]bool // erased messages, whose files may not have been rewritten yet
}

// Compare compares the archive with the log of a broker.
func (r *Reader) Compare(ctx context.Context, from Source) (c Comparison, err error) {
	var (
		declared map[int64]bool
		applied  domain.Position
	)
	skipping, skipped := SkipDamaged(ctx)
	err = r.Read(skipping, func(s *Snapshot) (err error) {
		if c.Erased, err = lookup.Unapplied(s); err == nil {
			declared, err = lookup.Declarations(s, false)
		}
		applied = s.Erased
		return err
	})
	if err != nil {
		return c, err
	}
	if c.Same, err = sharesChannel(ctx, from, declared); !c.Same && err == nil && skipped() != nil { // the declarations may be in a damaged file
		_, err = writer.VerifyPage(ctx, from, r.reader.Current().End())
		if c.Same = err == nil; !c.Same {
			return c, skipped()
		}
	} else if !c.Same {
		return c, err
	}
	dropped, err := writer.LastDropped(ctx, from)
	if err != nil {
		return c, err
	}
	for e, err := range from.Events(ctx, eventstore.MessageErased, max(applied, dropped)+1) {
		if err != nil {
			return c, err
		}
		for _, id := range e.Messages {
			c.Erased[id] = true
		}
	}
	return c, nil
}

// LogID returns the ID of the archived log, as a restore would find it. It is "" if the archive lacks the first channel,
// because retention of 1.0.0 or earlier had dropped its declaration, or because only damaged files have the ID.
func (r *Reader) LogID(ctx context.Context) (id domain.LogID, err error) {
	ctx, _ = SkipDamaged(ctx)
	err = r.Read(ctx, func(s *Snapshot) (err error) {
		id, err = lookup.LogID(s)
		return err
	})
	return id, err
}

func sharesChannel(ctx context.Context, from Source, declared map[int64]bool) (bool, error) {
	for _, kind := range []domain.Kind{eventstore.ChannelDeclared, eventstore.CatalogSnapshot} {
		for e, err := range from.Events(ctx, kind, 0) {
			if err != nil || slices.ContainsFunc(eventdata.DeclarationsOf(&e), func(at int64) bool { return declared[at] }) {
				return err == nil, err
			}
		}
	}
	return false, nil
}

// OldVersions returns the warning of ErasurePlan.OldVersions for the archive at a location. A nil Reader cannot ask the
// bucket, and so warns of every bucket.
func (r *Reader) OldVersions(ctx context.Context, location string) string {
	if r == nil {
		return oldVersionsWarning(location, strings.HasPrefix(location, "s3://"), false)
	}
	return askForOldVersions(r.dir.With(ctx))
}
