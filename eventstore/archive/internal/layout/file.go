package layout

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/klauspost/compress/zstd"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// Verify compares the digest of a file with the manifest. For a damaged NDJSON file, the error has
// the last position that can be read.
func (f *File) Verify(dir storage.Store) (err error) {
	defer func() { err = f.Blame(err) }()
	err = f.compareDigest(dir, f.Size)
	if !errors.Is(err, errDigest) || f.Format == codec.Parquet { // the Parquet library must not be given a damaged file
		return err
	}
	last := f.From - 1
	failure := f.Each(dir, func(e *wire.Event, _ []byte) error {
		last = e.Position
		return nil
	})
	if failure == nil {
		return fmt.Errorf("%w, though it can be read to its end", err)
	}
	return fmt.Errorf("%s is not what was archived: it is damaged behind position %d: %w", dir.Path(f.Name), last, failure)
}

// errDigest follows the path of a file whose content differs from the manifest.
var errDigest = errors.New("is not what was archived: its SHA-256 differs from the manifest's")

func (f *File) compareDigest(dir storage.Store, size int64) error {
	file, err := dir.Open(f.Name, size)
	if err != nil {
		return err
	}
	defer file.Close()
	return f.checkDigest(dir, file)
}

func (f *File) checkDigest(dir storage.Store, content io.Reader) error {
	sum := sha256.New()
	if _, err := io.Copy(sum, content); err != nil {
		return fmt.Errorf("read %s: %w", dir.Path(f.Name), err)
	} else if domain.Digest(sum.Sum(nil)) != f.SHA256 {
		return fmt.Errorf("%s %w", dir.Path(f.Name), errDigest)
	}
	return nil
}

// ErrStop ends an iteration early. It is not io.EOF, because reading a truncated file may return that.
var ErrStop = errors.New("enough")

// Each visits the events of a file until an error.
func (f *File) Each(dir storage.Store, visit func(e *wire.Event, line []byte) error) error {
	return f.Sift(dir, nil, visit)
}

// Sift is like Each, but may leave out the events whose lines keep rejects, unless that is nil.
func (f *File) Sift(dir storage.Store, keep func(line []byte) bool, visit func(e *wire.Event, line []byte) error) (err error) {
	file, err := dir.Open(f.Name, f.Size)
	if err != nil {
		return f.Blame(err)
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	var (
		events int64
		failed error // error returned by visit
	)
	reader := codec.Of(f.Format)
	if keep != nil && f.Format == codec.NDJSON {
		reader = codec.NDJSONCodec{Skip: func(line []byte) bool {
			if keep(line) {
				return false
			}
			events++
			return true
		}}
	}
	err = reader.Read(file, func(e *wire.Event, line []byte) error {
		events++
		failed = visit(e, line)
		return failed
	})
	switch {
	case failed != nil:
		return failed
	case err != nil:
		return f.Blame(fmt.Errorf("read %s: %w", f.Name, err))
	case events != f.Events:
		return f.Blame(fmt.Errorf("%s has %d events, and the manifest says %d", f.Name, events, f.Events))
	}
	return nil
}

const treeExtension = ".tree"

// TreeFile is what a file needs besides its events to be verified and restored. It is stored beside
// the file, as JSON compressed with zstd.
type TreeFile struct {
	// The file's Merkle tree segments. The first file also has the hashes of the events that retention had dropped
	// before it.
	Segments []tree.Stored `json:"segments"`
	// The seals that cover this file but whose log.sealed events come after it, keyed by the position of that event.
	Seals map[domain.Position]domain.Seal `json:"seals,omitempty"`
}

func (f *File) treeFileName() string { return f.Name + treeExtension }

// SaveTree writes the tree file, if there are segments.
func (f *File) SaveTree(dir storage.Store, t *TreeFile) error {
	if f.Tree = len(t.Segments) > 0; !f.Tree {
		return nil
	}
	return dir.Write(f.treeFileName(), func(file *os.File) error {
		packed, err := zstd.NewWriter(file, zstd.WithEncoderConcurrency(1))
		if err != nil {
			return err
		}
		return errors.Join(json.NewEncoder(packed).Encode(t), packed.Close())
	})
}

// OpenTree reads the tree file, and opens its segments. A file of an earlier release has none.
func (f *File) OpenTree(dir storage.Store) (t TreeFile, open tree.Segments, err error) {
	if !f.Tree {
		return t, nil, nil
	}
	defer func() {
		if err != nil {
			err = f.Blame(fmt.Errorf("read %s: %w", dir.Path(f.treeFileName()), err))
		}
	}()
	file, err := dir.Open(f.treeFileName(), storage.UnknownSize)
	if err != nil {
		return t, nil, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	packed, err := zstd.NewReader(file, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return t, nil, err
	}
	defer packed.Close()
	if err := json.NewDecoder(packed).Decode(&t); err != nil {
		return t, nil, err
	}
	for i, stored := range t.Segments {
		s, err := tree.Open(stored)
		if err != nil || i > 0 && s.From <= open[i-1].To {
			return t, nil, tree.ErrDamaged
		}
		open = append(open, s)
	}
	return t, open, nil
}

// Pack encodes and stores the file. The lines callback must write exactly the given number of events, one per line.
func (f *File) Pack(dir storage.Store, events int64, lines func(io.Writer) error) error {
	return dir.Write(f.Name, func(file *os.File) error {
		sum := sha256.New()
		size := &counter{To: io.MultiWriter(file, sum)}
		packed, err := codec.Of(f.Format).Write(size)
		if err != nil {
			return err
		}
		text := sha256.New()
		plain := &counter{To: packed}
		if f.Format == codec.Parquet {
			plain.To = io.MultiWriter(packed, text)
		}
		if err := errors.Join(lines(plain), packed.Close()); err != nil {
			return err
		}
		f.Events = plain.Lines
		f.Bytes = plain.bytes
		f.Size = size.bytes
		sum.Sum(f.SHA256[:0])
		if f.Events != events {
			return fmt.Errorf("the log gave %d events, and %d were sealed", f.Events, events)
		}
		if f.Format == codec.Parquet {
			if err := verifyParquet(file, domain.Digest(text.Sum(nil))); err != nil {
				return err
			}
		}
		indexes, err := f.BuildIndexes(file)
		if err != nil {
			return err
		}
		return f.SaveIndexes(dir, indexes)
	})
}

// verifyParquet reads a new Parquet file back, and checks that it yields the same lines. The log may be dropped afterwards, so
// a bug in the Parquet library must not go unnoticed.
func verifyParquet(file *os.File, lines domain.Digest) error {
	table, err := storage.Local(file)
	if err != nil {
		return err
	}
	sum := sha256.New()
	err = codec.Of(codec.Parquet).Read(table, func(_ *wire.Event, line []byte) error {
		sum.Write(line)
		sum.Write([]byte{'\n'})
		return nil
	})
	if err != nil {
		return fmt.Errorf("read back what was written: %w", err)
	}
	if domain.Digest(sum.Sum(nil)) != lines {
		return errors.New("read back what was written: other events than were written")
	}
	return nil
}

// counter counts the written bytes and lines.
type counter struct {
	To    io.Writer
	bytes int64
	Lines int64
}

func (c *counter) Write(data []byte) (int, error) {
	n, err := c.To.Write(data)
	c.bytes += int64(n)
	c.Lines += int64(bytes.Count(data[:n], []byte{'\n'}))
	return n, err
}

// WithVerified verifies the file against its digest in the manifest, and passes it to use.
func (f *File) WithVerified(dir storage.Store, use func(io.ReaderAt) error) error {
	file, err := dir.Open(f.Name, f.Size)
	if err != nil {
		return f.Blame(err)
	}
	defer file.Close()
	return f.Blame(storage.Spool(file, func(local storage.File) error {
		if local.Size() != f.Size {
			return fmt.Errorf("%s %w", dir.Path(f.Name), errDigest)
		} else if err := f.checkDigest(dir, io.NewSectionReader(local, 0, f.Size)); err != nil {
			return err
		}
		return use(local)
	}))
}

// UnlessMissing returns nil for the error of a missing file.
func UnlessMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
