package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// Source is a broker with the log to archive. Give it the method Database(context.Context) (Database, error) too, and it
// writes only to the archives that its database owns.
type Source interface {
	// Seal extends the log's hash chain over new events, and returns the last position that it covers.
	Seal(ctx context.Context) (eventstore.Position, error)
	// Verify verifies the next page of the log's hash chain. The zero point stands for its beginning.
	Verify(ctx context.Context, after eventstore.ChainPoint) (eventstore.ChainPage, error)
	// Copy writes the events of a range, one per line. kept means that retention has compacted the range, so only some
	// events remain. If to is 0, it copies to the end of the log.
	Copy(ctx context.Context, w io.Writer, from, to eventstore.Position, kept bool) error
	// Transactions returns the first and last positions of the transactions that begin in a range (see
	// eventstore.Store.Transactions), or nil if the broker is too old to report them.
	Transactions(ctx context.Context, from, to eventstore.Position) ([][2]eventstore.Position, error)
	// Events yields the events of a kind from a position on.
	Events(ctx context.Context, kind eventstore.Kind, from eventstore.Position) iter.Seq2[wire.Event, error]
	// Note records in the log that a range has been archived (see eventstore.Store.NoteArchive).
	Note(ctx context.Context, r eventstore.ArchivedRange) error
}

// Write seals the log, and archives everything up to the last seal. It also erases the messages that
// the log has erased, and copies missing files from the log again. The format "" stands for that of the last file. Write returns the manifest and the
// number of new files. It calls progress after each file.
func Write(ctx context.Context, from Source, dir string, format Format, progress func(done, end eventstore.Position)) (m Manifest, added int, err error) {
	store, err := storage.At(ctx, dir)
	if err != nil {
		return m, 0, err
	}
	if err := store.Create(); err != nil {
		return m, 0, fmt.Errorf("make the archive: %w", err)
	}
	err = edit(ctx, from, dir, func(store storage.Store, current *Manifest) error {
		defer func() { m = *current }()
		for _, f := range current.Files { // a run may have ended before recording its last file in the log
			if err := note(ctx, from, &f); err != nil && !left(err) {
				return err
			}
		}
		lost, err := current.repair(ctx, from, store, current.suspects)
		if err != nil {
			return err
		}
		added, err = current.write(ctx, from, store, format, progress)
		if before := current.digest(); isDamage(err) { // an erasure has met a damaged file
			_, failure := current.repair(ctx, from, store, blamed(err))
			if failure == nil && current.digest() == before {
				return errors.Join(err, current.catchUp(ctx, from, store, progress))
			}
			more := 0
			if err = failure; err == nil {
				more, err = current.write(ctx, from, store, format, progress)
			}
			added += more
		}
		return errors.Join(err, lost.err())
	})
	return m, added, err
}

// write seals the log, archives its new events and applies its erasures to the files. It returns the number of files
// added. The caller must hold the archive's lock.
func (m *Manifest) write(ctx context.Context, from Source, dir storage.Store, format Format, progress func(done, end eventstore.Position)) (added int, err error) {
	if format == "" {
		format = m.lastFormat()
	}
	sealed, err := from.Seal(ctx)
	if err != nil {
		return 0, err
	}
	since := m.last()
	if len(m.Files) == 0 { // new files already reflect all earlier erasures
		since, m.Erased = sealed, sealed
	}
	if added, err = m.extend(ctx, from, dir, format, progress); err != nil {
		return added, err
	}
	before := m.digest()
	if err := m.addTrees(ctx, from, dir); err != nil {
		return added, err
	}
	if err := m.erase(ctx, from, dir, since); err != nil || m.digest() == before && m.Erased <= m.last() {
		return added, err
	}
	// Verification needs the events of the applied erasures, and the log.archived events of the rewritten files, so
	// archive those too.
	since = m.last()
	if _, err := from.Seal(ctx); err != nil {
		return added, err
	}
	more, err := m.extend(ctx, from, dir, format, progress)
	if err == nil {
		err = m.erase(ctx, from, dir, since)
	}
	return added + more, err
}

// catchUp seals the log and archives its new events, but leaves the erasures to a later run.
func (m *Manifest) catchUp(ctx context.Context, from Source, dir storage.Store, progress func(done, end eventstore.Position)) error {
	_, err := from.Seal(ctx)
	if err == nil {
		_, err = m.extend(ctx, from, dir, m.lastFormat(), progress)
	}
	return err
}

// extend adds files to the archive, up to the end of the log's hash chain.
func (m *Manifest) extend(ctx context.Context, from Source, dir storage.Store, format Format, progress func(done, end eventstore.Position)) (added int, err error) {
	for cursor, more := m.end(), true; more; added++ {
		page, err := verifyPage(ctx, from, cursor)
		if err != nil {
			return added, err
		}
		if page.Seals == 0 {
			break
		}
		f, err := m.writeFile(ctx, from, dir, format, &page)
		if err != nil {
			return added, fmt.Errorf("archive positions %d to %d: %w", f.From, f.To, err)
		}
		m.Files = append(m.Files, f)
		if err := m.saveEnd(dir); err != nil {
			return added, fmt.Errorf("write the manifest: %w", err)
		}
		if err := note(ctx, from, &f); err != nil {
			return added, err
		}
		progress(f.To, page.Settled)
		cursor, more = f.cursor(), page.More
	}
	return added, nil
}

// verifyPage verifies the next page of the hash chain, and returns any fault as an error.
func verifyPage(ctx context.Context, from Source, after eventstore.ChainPoint) (eventstore.ChainPage, error) {
	page, err := from.Verify(ctx, after)
	if err == nil && len(page.Faults) > 0 {
		f := page.Faults[0]
		err = fmt.Errorf("the log differs from its seals, or the archive belongs to another log: positions %d to %d: %s", f.From, f.To, f.Detail)
	}
	return page, err
}

// end returns the point in the log's hash chain where the archive ends, or the zero point for the beginning of the
// chain.
func (m *Manifest) end() eventstore.ChainPoint {
	if len(m.Files) == 0 {
		return eventstore.ChainPoint{}
	}
	return m.Files[len(m.Files)-1].cursor()
}

// note appends a log.archived event about a file.
func note(ctx context.Context, from Source, f *File) error {
	if f.kept() && f.Erased == 0 { // compacted events need no log.archived event: their digests are in log.dropped
		return nil
	}
	if err := from.Note(ctx, f.archived()); err != nil {
		return fmt.Errorf("note the file %s in the log: %w", f.Name, err)
	}
	return nil
}

func (f *File) archived() eventstore.ArchivedRange {
	return eventstore.ArchivedRange{From: f.From, To: f.To, Events: f.Events, File: f.Name, SHA256: f.SHA256, Digest: f.Digest, Erased: f.Erased}
}

// left reports whether an error means that the broker does not know a sealed range, presumably because retention has
// dropped it from the log. If the real cause is that the archive belongs to another log, the next verification detects
// that.
func left(err error) bool {
	return errors.Is(err, &eventstore.Error{Code: eventstore.InvalidField})
}

// writeFile copies the events of one page of the log's hash chain to a file.
func (m *Manifest) writeFile(ctx context.Context, from Source, dir storage.Store, format Format, page *eventstore.ChainPage) (f File, err error) {
	f = File{
		Format: format, From: page.Begin.To + 1, To: page.End.To,
		Seal: page.End.Seal, Digest: page.End.Digest, Previous: page.Begin.Digest, Writer: m.writer,
	}
	err = f.fill(ctx, from, dir, page.Events, len(m.Files) == 0)
	return f, err
}

// fill copies the file's events and its tree from the log. first is set for the archive's first file.
func (f *File) fill(ctx context.Context, from Source, dir storage.Store, events int64, first bool) error {
	f.Name = f.name()
	var t treeFile
	if !f.kept() {
		if err := f.readEnds(ctx, from, &t); err != nil {
			return err
		}
	}
	before, err := readSegments(ctx, from, f, first)
	if err != nil {
		return err
	}
	if err := f.pack(dir, events, func(w io.Writer) error { return from.Copy(ctx, w, f.From, f.To, f.kept()) }); err != nil {
		return err
	}
	if t.Segments, err = readSegments(ctx, from, f, first); err != nil {
		return err
	}
	if !sameSalts(before, t.Segments) {
		return errors.Join(errors.New("an erasure or retention has changed them meanwhile: run the command again"), f.remove(dir))
	}
	return f.saveTree(dir, &t)
}

// readEnds fetches two things from the log that a restore needs: the file's transaction boundaries, and its sealed
// ranges whose log.sealed events lie beyond the file.
func (f *File) readEnds(ctx context.Context, from Source, t *treeFile) error {
	spans, err := from.Transactions(ctx, f.From, f.To)
	if err != nil {
		return err
	}
	if spans != nil {
		ranges := make([]string, len(spans))
		for i, span := range spans {
			ranges[i] = fmt.Sprintf("[%d,%d)", span[0], span[1])
		}
		f.Transactions = "{" + strings.Join(ranges, ",") + "}"
	}
	t.Seals, f.SealEnds = map[eventstore.Position]eventstore.Seal{}, nil
	for e, err := range from.Events(ctx, eventstore.LogSealed, f.To+1) {
		if err != nil {
			return err
		}
		var seal eventstore.Seal
		if err := json.Unmarshal(e.Data, &seal); err != nil {
			return err
		}
		if t.Seals[e.Position] = seal; e.Position >= f.Seal {
			break
		}
		f.SealEnds = append(f.SealEnds, seal.To)
	}
	return nil
}

// pack encodes and stores the file. The lines callback must write exactly the given number of events, one per line.
func (f *File) pack(dir storage.Store, events int64, lines func(io.Writer) error) error {
	return dir.Write(f.Name, func(file *os.File) error {
		sum := sha256.New()
		size := &counter{to: io.MultiWriter(file, sum)}
		packed, err := f.Format.codec().write(size)
		if err != nil {
			return err
		}
		text := sha256.New()
		plain := &counter{to: io.MultiWriter(packed, text)}
		if err := errors.Join(lines(plain), packed.Close()); err != nil {
			return err
		}
		f.Events, f.Bytes, f.Size = plain.lines, plain.bytes, size.bytes
		sum.Sum(f.SHA256[:0])
		if f.Events != events {
			return fmt.Errorf("the log gave %d events, and %d were sealed", f.Events, events)
		}
		if f.Format == Parquet {
			if err := proof(file, eventstore.Digest(text.Sum(nil))); err != nil {
				return err
			}
		}
		return f.writeIndex(dir, file)
	})
}

// proof reads a new Parquet file back, and checks that it yields the same lines. The log may be dropped afterwards, so
// a bug in the Parquet library must not go unnoticed.
func proof(file *os.File, lines eventstore.Digest) error {
	table, err := storage.Local(file)
	if err != nil {
		return err
	}
	sum := sha256.New()
	err = Parquet.codec().read(table, func(_ *wire.Event, line []byte) error {
		sum.Write(line)
		sum.Write([]byte{'\n'})
		return nil
	})
	if err != nil {
		return fmt.Errorf("read back what was written: %w", err)
	}
	if eventstore.Digest(sum.Sum(nil)) != lines {
		return errors.New("read back what was written: other events than were written")
	}
	return nil
}

// counter counts the written bytes and lines.
type counter struct {
	to    io.Writer
	bytes int64
	lines int64
}

func (c *counter) Write(data []byte) (int, error) {
	n, err := c.to.Write(data)
	c.bytes += int64(n)
	c.lines += int64(bytes.Count(data[:n], []byte{'\n'}))
	return n, err
}
